import { button } from "./controls.js";
import { h, multiline } from "./dom.js";

/** @param {string} text */
async function copy(text) {
  if (isSecureContext) return await navigator.clipboard.writeText(text);
  // Pages served over plain HTTP have no clipboard API.
  const provide = (/** @type {ClipboardEvent} */ event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", provide);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", provide);
  if (!copied) throw new Error("The browser refused to copy.");
}

/** @param {string} what @param {string | (() => string)} text */
export function copyButton(what, text, verb = "Copy") {
  const caption = h("span", { "aria-live": "polite" }, verb);
  const action = async () => {
    caption.textContent = await copy(typeof text === "string" ? text : text()).then(
      () => "Copied",
      () => "Copy failed",
    );
    setTimeout(() => caption.replaceChildren(verb), 2000);
  };
  const element = button("", action, { kind: "quiet small", icon: "copy", label: `Copy: ${what}` });
  element.append(caption);
  return element;
}

/** Text to copy, such as a command. @param {string} title @param {string} text */
export function snippet(title, text) {
  return h(
    "figure",
    { class: "snippet", "aria-label": title },
    h("figcaption", {}, title, copyButton(title, text)),
    h("pre", {}, multiline(text)),
  );
}

/** Saves a file, with a type that no browser renders. @param {string} name @param {BlobPart} data */
export function download(name, data) {
  const url = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 30_000);
}
