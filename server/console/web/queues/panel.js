/** @import { QueuedStream, QueuePage, Resource, StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Column } from "../ui/blocks.js" */
/** @import { Tone } from "../ui/types.js" */
import { findStream } from "../api/describe.js";
import { listQueued, SEEK_NEEDS } from "../api/queues.js";
import { setQuery, streamHref } from "../app/location.js";
import { prefixText } from "../config/fields.js";
import { capitalize, count, plural } from "../text/format.js";
import { badge, card, empty, facts, named, row, table } from "../ui/blocks.js";
import { button, enable, segmented } from "../ui/controls.js";
import { h } from "../ui/dom.js";
import { patch } from "../ui/patch.js";
import { permitted } from "../ui/permitted.js";
import { region } from "../ui/region.js";
import { seekDialog } from "./seek.js";

const PAGE_SIZE = 50;
const REFRESH_MS = 2000;
const FILTERS = { "": "All", ready: "Ready", leased: "Leased", delayed: "Delayed", parked: "Parked" };
const ACTIONS = /** @type {const} */ (["Retry", "Skip"]);
/** @type {Record<string, Tone>} */
const TONES = { leased: "info", delayed: "warn", parked: "bad" };

/**
 * @param {StreamRef} ref
 * @param {(action: "Retry" | "Skip", stream: string) => void} open Gets only the name, since a button outlives its row.
 * @returns {Column<QueuedStream>[]}
 */
function columns(ref, open) {
  const link = (/** @type {string} */ stream) => h("a", { href: streamHref({ ...ref, stream }) }, named(stream));
  const actions = (/** @type {QueuedStream} */ { stream }) =>
    ACTIONS.map((action) => {
      const element = button(action, () => open(action, stream), { kind: "small", label: `${action} ${stream}` });
      // Two names can have the same label, and a refresh must not take one's button for the other's.
      element.value = stream;
      return permitted(ref, SEEK_NEEDS, element);
    });
  return [
    ["Stream", ({ stream, error }) => [link(stream), error && h("small", {}, error)], "main"],
    ["State", ({ state }) => badge(capitalize(state), TONES[state])],
    ["Next record", ({ next }) => next, "number"],
    ["Lag", ({ next, tail }) => count(BigInt(tail) - BigInt(next)), "number"],
    ["Attempts", ({ attempts }) => count(attempts), "number"],
    ["Action", (item) => ["delayed", "parked"].includes(item.state) && row(actions(item)), "number"],
  ];
}

/**
 * A queue's counts and streams, which refresh by themselves.
 * @param {StreamRef} ref
 * @param {boolean} isListed Whether the token can list the queue, and so see its settings.
 * @param {View} view
 */
export function queuePanel(ref, isListed, view) {
  let after = "";
  /** @type {QueuePage | undefined} */
  let shown;
  const turn = (/** @type {string} */ start) => {
    after = start;
    return results.reload();
  };
  const reload = () => turn(after);
  const state = () => view.query.get("state") ?? "";
  const filter = segmented("State", FILTERS, state(), (value) => {
    setQuery(view, { state: value });
    void turn("");
  });
  const parked = ACTIONS.map((action) => button(`${action} all parked`, () => seekDialog(action, ref, null, reload)));
  /** @param {"Retry" | "Skip"} action @param {string} name */
  const open = (action, name) => {
    const item = shown?.streams.find(({ stream }) => stream === name);
    if (item) seekDialog(action, ref, item, reload);
  };
  const first = button("First", () => turn(""));
  const next = button("Next", () => turn(shown?.next_start_after ?? ""));
  const summary = h("div", { class: "summary" });
  /** @param {QueuePage} [page] @param {Resource["queue"]} [queue] */
  const update = (page, queue) => {
    shown = page;
    const counts = Object.entries(page?.counts ?? {}).map(([name, value]) => [capitalize(name), count(value)]);
    const settings = queue && { "Queue of": prefixText(queue), "Max attempts": count(queue.max_attempts) };
    const lost = page?.skipped ? badge(plural(page.skipped, "record"), "bad") : null;
    patch(summary, h("div", {}, facts({ ...settings, ...Object.fromEntries(counts), "Removed unhandled": lost })));
    for (const each of parked) enable(each, Boolean(page?.counts.parked));
    enable(first, after !== "");
    enable(next, Boolean(page?.next_start_after));
  };
  update();
  const load = async (/** @type {AbortSignal} */ signal) => {
    const [page, info] = await Promise.all([
      listQueued(ref, { state: state(), start_after: after, limit: PAGE_SIZE }, signal),
      isListed ? findStream(ref, signal) : undefined,
    ]).catch((error) => {
      if (!signal.aborted) update();
      throw error;
    });
    signal.throwIfAborted();
    update(page, info?.queue);
    if (page.streams.length > 0) return table(page.streams, columns(ref, open));
    return empty("No streams here", state() ? "None has this state." : "No further stream has the queue's prefix.");
  };
  const results = region(view.signal, load, REFRESH_MS);
  const pager = h("div", { class: "joined" }, first, next);
  return [
    summary,
    card(
      null,
      h("div", { class: "toolbar" }, filter, row(permitted(ref, SEEK_NEEDS, row(parked)), pager)),
      results.element,
    ),
  ];
}
