/** @import { Metric, StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Child } from "../ui/types.js" */
import { request, segment, serverNow, syncClock } from "../api/http.js";
import { href, setQuery } from "../app/location.js";
import { count } from "../text/format.js";
import { card, empty, muted, named, page, row } from "../ui/blocks.js";
import { button, segmented } from "../ui/controls.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";
import { region } from "../ui/region.js";
import { chart } from "./chart.js";
import { periodOf } from "./series.js";

const HOUR = { name: "1h", label: "1 hour", interval: "minute", step: 60, buckets: 60 };
const DAY = { name: "24h", label: "24 hours", interval: "hour", step: 3600, buckets: 24 };
const RANGES = [
  HOUR,
  DAY,
  { name: "7d", label: "7 days", interval: "hour", step: 3 * 3600, buckets: 56 },
  { name: "30d", label: "30 days", interval: "day", step: 86_400, buckets: 30 },
];
const MOST_BASINS = 200;

/** @typedef {typeof HOUR} Range */

/** @param {string[]} names Of the basin and the stream, if any. @param {string} set @param {Range} range @param {AbortSignal} signal */
async function fetchSet(names, set, range, signal) {
  await syncClock(signal);
  const period = periodOf(serverNow(), range.step, range.buckets);
  // Storage has a fixed interval.
  const interval = set === "storage" ? undefined : range.interval;
  const needs = `${["account", "basin", "stream"][names.length]}-metrics`;
  /** @type {{ values: Metric[] }} */
  const { values } = await request(["metrics", ...names.map(segment)].join("/"), {
    query: { set, interval, start: period.start, end: period.end },
    signal,
    needs,
  });
  return { values, period };
}

/** @param {string[]} names @param {Record<string, string>} titles By metric set. @param {Range} range @param {AbortSignal} signal */
async function charts(names, titles, range, signal) {
  const cards = Object.entries(titles).map(async ([set, name]) => {
    // A basin's storage is known only by the hour.
    const widened = set === "storage" && names.length === 1 && range === HOUR;
    const title = widened ? `${name}, last 24 hours` : name;
    const { values, period } = await fetchSet(names, set, widened ? DAY : range, signal);
    const series = values.flatMap((metric) => metric.accumulation ?? metric.gauge ?? []);
    return card(title, chart({ title, bytes: !set.endsWith("-ops"), gauge: set === "storage" }, series, period));
  });
  return h("div", { class: "cards" }, await Promise.all(cards));
}

/** @param {View} view @param {(range: Range, signal: AbortSignal) => Promise<Child>} load */
function withRange(view, load) {
  const range = () => RANGES.find(({ name }) => name === view.query.get("range")) ?? HOUR;
  const content = region(view.signal, (signal) => load(range(), signal));
  const labels = Object.fromEntries(RANGES.map(({ name, label }) => [name, label]));
  const choice = segmented("Period", labels, range().name, (name) => {
    setQuery(view, { range: name });
    void content.reload();
  });
  const refresh = row(
    h("span", { class: "muted optional" }, "Nodes report once a minute."),
    button("", content.reload, { icon: "refresh", label: "Refresh" }),
  );
  return [h("div", { class: "row spread" }, choice, refresh), content.element];
}

/** @param {string} basin @param {View} view */
export function basinUsage(basin, view) {
  const titles = {
    "append-throughput": "Bytes appended",
    "read-throughput": "Bytes read",
    "append-ops": "Appends",
    "read-ops": "Reads",
    storage: "Storage",
    "basin-ops": "Other operations",
  };
  return withRange(view, (range, signal) => charts([basin], titles, range, signal));
}

/** @param {StreamRef} ref @param {View} view */
export function streamUsage({ basin, stream }, view) {
  return withRange(view, (range, signal) => charts([basin, stream], { storage: "Storage" }, range, signal));
}

/** @param {Range} range @param {AbortSignal} signal */
async function activeBasins(range, signal) {
  const names = (await fetchSet([], "active-basins", range, signal)).values.flatMap(
    (metric) => metric.label?.values ?? [],
  );
  if (names.length === 0) return card(null, empty("No active basins", "No basin had a stream in this period."));
  const links = names
    .slice(0, MOST_BASINS)
    .map((name) =>
      h(
        "a",
        { class: "item tile", href: `${href("basins", name, "usage")}?range=${range.name}` },
        icon("usage"),
        named(name),
      ),
    );
  const rest = names.length > MOST_BASINS && muted(`Find ${count(names.length - MOST_BASINS)} more under Basins.`);
  return card("Traffic and storage by basin", h("div", { class: "tiles padded" }, links, rest));
}

/** @param {View} view */
export function usagePage(view) {
  const content = withRange(view, async (range, signal) => {
    const parts = [charts([], { "account-ops": "Account operations" }, range, signal), activeBasins(range, signal)];
    return h("div", { class: "stack" }, await Promise.all(parts));
  });
  return page({ title: "Usage", about: "Operations, traffic and storage within your token's scope." }, content);
}
