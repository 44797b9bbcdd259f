/** @import { Child } from "./types.js" */
import { button } from "./controls.js";
import { h } from "./dom.js";

export const toasts = h("div", { class: "toasts", role: "status" });

/** @param {Child} message @param {boolean} stay Whether it stays until dismissed. */
export function toast(message, stay = false) {
  const element = h("div", { class: "toast" }, h("div", {}, message));
  if (stay) element.append(button("", () => element.remove(), { kind: "quiet", icon: "close", label: "Dismiss" }));
  else setTimeout(() => element.remove(), 5000);
  toasts.append(element);
}
