/** @import { Child } from "./types.js" */
import { ApiError } from "../api/errors.js";
import { poll } from "../api/sleep.js";
import { fill, h } from "./dom.js";
import { failure } from "./notice.js";
import { patch } from "./patch.js";

/**
 * Content that is loaded at once and can be reloaded. A failure appears in its place, and the latest load wins.
 * @param {AbortSignal} leave
 * @param {(signal: AbortSignal) => Promise<Child>} load
 * @param {number} [refreshMs] Also reloads at this interval, except after a permanent failure. Elements that look the
 *   same are then kept, with their listeners.
 */
export function region(leave, load, refreshMs) {
  const element = h("div", { class: "region" }, h("p", { class: "loading" }, "Loading…"));
  let current = new AbortController();
  let mayRefresh = false;

  /** @param {(content: Child) => void} show */
  async function update(show) {
    current.abort();
    current = new AbortController();
    const signal = AbortSignal.any([leave, current.signal]);
    mayRefresh = false;
    let isPermanent = false;
    const content = await load(signal).catch((error) => {
      isPermanent = !(error instanceof ApiError && error.temporary);
      return !signal.aborted && failure(error, reload);
    });
    if (signal.aborted) return;
    mayRefresh = !isPermanent;
    element.ariaBusy = null;
    show(content);
  }

  function reload() {
    element.ariaBusy = "true";
    return update((content) => fill(element, content));
  }

  const refresh = async () => mayRefresh && update((content) => patch(element, h("div", {}, content)));
  void reload();
  if (refreshMs) void poll(refreshMs, leave, refresh);
  return { element, reload };
}
