/** @import { Child } from "./types.js" */
import { fill, h } from "./dom.js";
import { failure } from "./notice.js";

/**
 * Content that is loaded at once and can be reloaded. A failure appears in its place, and the latest load wins.
 * @param {AbortSignal} leave
 * @param {(signal: AbortSignal) => Promise<Child>} load
 */
export function region(leave, load) {
  const element = h("div", { class: "region" }, h("p", { class: "loading" }, "Loading…"));
  let current = new AbortController();
  async function reload() {
    current.abort();
    current = new AbortController();
    const signal = AbortSignal.any([leave, current.signal]);
    element.ariaBusy = "true";
    const content = await load(signal).catch((error) => !signal.aborted && failure(error, reload));
    if (signal.aborted) return;
    element.ariaBusy = null;
    fill(element, content);
  }
  void reload();
  return { element, reload };
}
