import { button } from "../ui/controls.js";

const KEY = "millrace-theme";

export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(KEY) ?? "";
}

/** Switches between light and dark. Switching back to the system's theme follows the system again. */
export function themeButton() {
  const toggle = () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    if ((localStorage.getItem(KEY) ?? system) !== system) localStorage.removeItem(KEY);
    else localStorage.setItem(KEY, system === "dark" ? "light" : "dark");
    applyTheme();
  };
  return button("Switch theme", toggle, { kind: "quiet", icon: "theme" });
}
