/** @import { Child } from "./types.js" */
import { ApiError } from "../api/errors.js";
import { enable } from "./controls.js";
import { fill, h } from "./dom.js";
import { failure, notice } from "./notice.js";
import { toast } from "./toast.js";

/**
 * @typedef {object} FormOptions
 * @property {string} action
 * @property {() => unknown} submit
 * @property {() => Promise<unknown>} [check] Runs before each submission, and prevents it by failing.
 * @property {boolean} [danger]
 * @property {Child} [cancel]
 * @property {{ inDoubt: boolean }} [attempts] Whether one may have been applied. Pass it if the input outlives the form.
 */

const earlierAttempt = () =>
  notice("warn", "An earlier attempt may have been applied", "Check the current state before you try again.");

/**
 * A form that runs one submission at a time, and keeps its input after a failure.
 * @param {FormOptions} options
 * @param {Child[]} content
 */
export function form({ action, check, submit, danger, cancel, attempts = { inDoubt: false } }, ...content) {
  const problem = h("div", { class: "slot" }, attempts.inDoubt && earlierAttempt());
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
      await check?.();
      await submit();
      attempts.inDoubt = false;
    } catch (error) {
      const maybeApplied = error instanceof ApiError && error.maybeApplied;
      fill(problem, failure(error), attempts.inDoubt && !maybeApplied && earlierAttempt());
      attempts.inDoubt ||= maybeApplied;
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
