/** @import { Child } from "./types.js" */
/** @import { FormOptions } from "./form.js" */
import { button } from "./controls.js";
import { h } from "./dom.js";
import { form } from "./form.js";

/** @param {string} title @param {Child[]} content */
function open(title, ...content) {
  const dialog = h("dialog", { "aria-label": title }, h("h2", { class: "dialog-head" }, title), content);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * A form that closes when its submission succeeds. Without fields, the focus starts on Cancel.
 * @template T
 * @param {string} title
 * @param {Omit<FormOptions, "submit"> & { submit: () => T | Promise<T>, done: (result: T) => void }} options
 * @param {Child[]} content
 */
export function formDialog(title, options, ...content) {
  const submit = async () => {
    // Canceled during the check.
    if (!dialog.open) return;
    const result = await options.submit();
    dialog.close();
    options.done(result);
  };
  const dialog = open(title, form({ ...options, submit, cancel: button("Cancel", () => dialog.close()) }, content));
  return dialog;
}

/** @param {string} title @param {Child[]} content */
export function resultDialog(title, ...content) {
  const foot = h(
    "div",
    { class: "form-foot" },
    button("Done", () => dialog.close(), { kind: "primary" }),
  );
  const dialog = open(title, h("div", { class: "stack padded" }, content), foot);
  return dialog;
}
