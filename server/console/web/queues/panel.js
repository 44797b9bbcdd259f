/** @import { QueuedStream, QueuePage, Resource, StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Column } from "../ui/blocks.js" */
/** @import { Tone } from "../ui/types.js" */
import { findStream } from "../api/describe.js";
import { listQueued, SEEK_NEEDS } from "../api/queues.js";
import { configureStream } from "../api/resources.js";
import { setQuery, streamHref } from "../app/location.js";
import { prefixText } from "../config/fields.js";
import { capitalize, count, localTime, plural, roughly } from "../text/format.js";
import { badge, card, empty, facts, named, row, table } from "../ui/blocks.js";
import { button, enable, field, input, segmented } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { patch } from "../ui/patch.js";
import { permitted } from "../ui/permitted.js";
import { region } from "../ui/region.js";
import { endLeaseDialog, seekDialog } from "./seek.js";

const PAGE_SIZE = 50;
const REFRESH_MS = 2000;
const FILTERS = { "": "All", ready: "Ready", leased: "Leased", delayed: "Delayed", parked: "Parked" };
/** @typedef {"Retry" | "Skip" | "End lease"} Action */
const ACTIONS = /** @type {const} */ (["Retry", "Skip"]);
/** @type {Record<string, readonly Action[]>} */
const ACTIONS_BY_STATE = { leased: ["End lease"], delayed: ACTIONS, parked: ACTIONS };
/** @type {Record<string, Tone>} */
const TONES = { leased: "info", delayed: "warn", parked: "bad" };

/** @param {QueuedStream} item */
function times({ since, until, alarm_at }) {
  const known = Object.entries({ Since: since, Until: until, Alarm: alarm_at }).filter(([, ms]) => ms);
  return known.map(([name, ms]) => h("div", {}, `${name} ${localTime(Number(ms)).slice(0, 19)}`));
}

/** @param {StreamRef} ref @param {number} current @param {() => unknown} done */
function attemptsDialog(ref, current, done) {
  const attempts = input({ type: "number", min: 1, value: current });
  const submit = () => configureStream(ref, { queue: { max_attempts: Number(attempts.value) } });
  const hint = "Parked streams stay parked. An init file that has this queue sets it again at each start.";
  formDialog("Change max attempts", { action: "Save", submit, done }, field("Max attempts", attempts, hint));
}

/**
 * @param {StreamRef} ref
 * @param {(action: Action, stream: string) => void} open Gets only the name, since a button outlives its row.
 * @returns {Column<QueuedStream>[]}
 */
function columns(ref, open) {
  const link = (/** @type {string} */ stream) => h("a", { href: streamHref({ ...ref, stream }) }, named(stream));
  const actions = (/** @type {QueuedStream} */ { stream, state }) =>
    (ACTIONS_BY_STATE[state] ?? []).map((action) => {
      const element = button(action, () => open(action, stream), { kind: "small", label: `${action} ${stream}` });
      // Two names can have the same label, and a refresh must not take one's button for the other's.
      element.value = stream;
      return permitted(ref, SEEK_NEEDS, element);
    });
  return [
    ["Stream", ({ stream, error }) => [link(stream), error && h("small", {}, error)], "main"],
    ["State", ({ state }) => badge(capitalize(state), TONES[state])],
    ["Worker", ({ worker }) => worker && named(worker)],
    ["Times", times],
    ["Next record", ({ next }) => next, "number"],
    ["Lag", ({ next, tail }) => count(BigInt(tail) - BigInt(next)), "number"],
    ["Attempts", ({ attempts }) => count(attempts), "number"],
    ["Action", (item) => item.state in ACTIONS_BY_STATE && row(actions(item)), "number"],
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
  /** @param {Action} action @param {string} name */
  const open = (action, name) => {
    const item = shown?.streams.find(({ stream }) => stream === name);
    if (!item) return;
    if (action === "End lease") endLeaseDialog(ref, item, reload);
    else seekDialog(action, ref, item, reload);
  };
  let maxAttempts = 0;
  const change = button("Change max attempts", () => attemptsDialog(ref, maxAttempts, reload));
  const first = button("First", () => turn(""));
  const next = button("Next", () => turn(shown?.next_start_after ?? ""));
  const summary = h("div", { class: "summary" });
  /** @param {QueuePage} [page] @param {Resource["queue"]} [queue] */
  const update = (page, queue) => {
    shown = page;
    const counts = Object.entries(page?.counts ?? {}).map(([name, value]) => [capitalize(name), count(value)]);
    const settings = queue && { "Queue of": prefixText(queue), "Max attempts": count(queue.max_attempts) };
    const lost = page?.skipped ? badge(plural(page.skipped, "record"), "bad") : null;
    const wait = page?.oldest_wait_secs ? roughly(page.oldest_wait_secs * 1000) : null;
    const figures = { ...Object.fromEntries(counts), "Oldest wait": wait, "Removed unhandled": lost };
    patch(summary, h("div", {}, facts({ ...settings, ...figures })));
    maxAttempts = queue?.max_attempts ?? 0;
    enable(change, maxAttempts > 0);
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
      h("div", { class: "toolbar" }, filter, row(permitted(ref, SEEK_NEEDS, row(parked, change)), pager)),
      results.element,
    ),
  ];
}
