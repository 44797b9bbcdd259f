/** @import { Report } from "./types.js" */
import { byteSize } from "../text/format.js";
import { h, svg } from "../ui/dom.js";

/** Reports that a trend line covers. */
export const HISTORY = 30;

/** @param {number | null} bytes */
export const byteRate = (bytes) => (bytes === null ? "–" : `${byteSize(bytes)}/s`);

/** A small line of recent values. @param {number[]} values Oldest first. @param {number} peak */
export function trend(values, peak = Math.max(...values)) {
  const points = values.length === 1 ? [...values, ...values] : values;
  const line = points.map((value, x) => `${x ? "L" : "M"}${x} ${100 - (90 * value) / (peak || 1)}`).join("");
  return svg(
    "svg",
    { class: "trend", viewBox: `0 0 ${points.length - 1} 100`, preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("path", { class: "area", d: `${line}V100H0z` }),
    svg("path", { class: "curve", d: line }),
  );
}

/**
 * Returns a table cell for the load of a node or channel. All cells share one scale.
 * @template {{ bytes_per_second: number | null }} T
 * @param {Report[]} history
 * @param {(report: Report) => T[]} items
 * @param {(item: T) => unknown} id
 */
export function loadCell(history, items, id) {
  const samples = history.map((report) => new Map(items(report).map((item) => [id(item), item.bytes_per_second ?? 0])));
  const peak = Math.max(...samples.map((sample) => Math.max(...sample.values())));
  return (/** @type {T} */ item) => {
    const values = samples.map((sample) => sample.get(id(item)) ?? 0);
    return h("span", { class: "load" }, trend(values, peak), h("span", {}, byteRate(item.bytes_per_second)));
  };
}
