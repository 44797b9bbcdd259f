/** @import { QueuedStream, QueuePage, Resource, StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Column } from "../ui/blocks.js" */
/** @import { Child, Tone } from "../ui/types.js" */
import { listQueued, seek, seekParked } from "../api/queues.js";
import { setQuery, streamHref } from "../app/location.js";
import { prefixText } from "../config/fields.js";
import { capitalize, count, plural } from "../text/format.js";
import { badge, card, empty, facts, named, row, table } from "../ui/blocks.js";
import { button, enable, segmented } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { region } from "../ui/region.js";
import { toast } from "../ui/toast.js";

const PAGE_SIZE = 50;
const FILTERS = { "": "All", ready: "Ready", leased: "Leased", delayed: "Delayed", parked: "Parked" };
/** @type {Record<string, Tone>} */
const TONES = { leased: "info", delayed: "warn", parked: "bad" };

/**
 * @param {"Retry" | "Skip"} action
 * @param {Child} what
 * @param {(skip: boolean) => Promise<number>} change
 * @param {() => unknown} reload
 */
function seekDialog(action, what, change, reload) {
  const skip = action === "Skip";
  const done = (/** @type {number} */ changed) => {
    if (changed > 0) toast(`Changed ${plural(changed, "stream")}.`);
    else toast("Nothing has changed. A worker may have the stream, or it was deleted.", true);
    reload();
  };
  const effect = skip
    ? ["Workers will not get the waiting records of ", what, ". The records stay stored."]
    : ["Workers will get the waiting records of ", what, " again at once."];
  formDialog(`${action} records?`, { action, danger: skip, submit: () => change(skip), done }, h("p", {}, effect));
}

/** @param {StreamRef} ref @param {() => unknown} reload @returns {Column<QueuedStream>[]} */
function columns(ref, reload) {
  const link = (/** @type {string} */ stream) => h("a", { href: streamHref({ ...ref, stream }) }, named(stream));
  const actions = (/** @type {QueuedStream} */ item) =>
    /** @type {const} */ (["Retry", "Skip"]).map((action) => {
      const open = () => seekDialog(action, named(item.stream), (skip) => seek(ref, [item], skip), reload);
      return button(action, open, { kind: "small", label: `${action} ${item.stream}` });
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
 * A queue's counts and streams.
 * @param {StreamRef} ref
 * @param {NonNullable<Resource["queue"]>} queue
 * @param {View} view
 */
export function queuePanel(ref, queue, view) {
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
  const parked = /** @type {const} */ (["Retry", "Skip"]).map((action) =>
    button(`${action} all parked`, () =>
      seekDialog(action, "all parked streams", (skip) => seekParked(ref, skip), reload),
    ),
  );
  const first = button("First", () => turn(""));
  const next = button("Next", () => turn(shown?.next_start_after ?? ""));
  const refresh = button("", reload, { kind: "quiet small", icon: "refresh", label: "Refresh" });
  const summary = h("div", { class: "summary" });
  const update = () => {
    const counts = Object.entries(shown?.counts ?? {}).map(([name, value]) => [capitalize(name), count(value)]);
    const settings = { "Queue of": prefixText(queue), "Max attempts": count(queue.max_attempts) };
    fill(summary, facts({ ...settings, ...Object.fromEntries(counts) }));
    for (const each of parked) enable(each, Boolean(shown?.counts.parked));
    enable(first, after !== "");
    enable(next, Boolean(shown?.next_start_after));
  };
  update();
  const results = region(view.signal, async (signal) => {
    shown = await listQueued(ref, { state: state(), start_after: after, limit: PAGE_SIZE }, signal);
    update();
    if (shown.streams.length > 0) return table(shown.streams, columns(ref, reload));
    return empty("No streams here", state() ? "None has this state." : "No further stream has the queue's prefix.");
  });
  const pager = h("div", { class: "joined" }, first, next);
  return [summary, card(null, h("div", { class: "toolbar" }, filter, row(refresh, parked, pager)), results.element)];
}
