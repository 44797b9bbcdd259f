/** @import { Child } from "./types.js" */
import { enable } from "./controls.js";
import { fill, h } from "./dom.js";
import { failure } from "./notice.js";
import { toast } from "./toast.js";

/** @typedef {{ action: string, submit: () => unknown, danger?: boolean, cancel?: Child }} FormOptions */

/**
 * A form that runs one submission at a time, and keeps its input after a failure.
 * @param {FormOptions} options
 * @param {Child[]} content
 */
export function form({ action, submit, danger, cancel }, ...content) {
  const problem = h("div", { class: "slot" });
  const send = h("button", { class: `button ${danger ? "danger" : "primary"}`, type: "submit" }, action);
  const element = h(
    "form",
    {},
    h("div", { class: "stack padded" }, content, problem),
    h("div", { class: "form-foot" }, cancel, send),
  );
  element.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (send.ariaDisabled) return;
    enable(send, false);
    fill(problem);
    try {
      await submit();
    } catch (error) {
      fill(problem, failure(error));
      if (element.isConnected) send.scrollIntoView({ block: "nearest" });
      else toast([`${action}:`, problem], true);
    } finally {
      enable(send, true);
    }
  });
  element.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    element.requestSubmit();
  });
  return element;
}

/** Controls on one line that Enter submits. @param {() => void} submit @param {Child[]} content */
export function inlineForm(submit, ...content) {
  const element = h("form", { class: "inline" }, content);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
  return element;
}
