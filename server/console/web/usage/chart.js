/** @import { Series } from "../api/types.js" */
/** @import { Period } from "./series.js" */
/** @import { Column } from "../ui/blocks.js" */
import { byteSize, compact, count, localMinute, roughly } from "../text/format.js";
import { muted, table } from "../ui/blocks.js";
import { disclosure } from "../ui/controls.js";
import { fill, h, svg } from "../ui/dom.js";
import { axisTop, bucketize, sum } from "./series.js";

/** @typedef {{ name: string, values: number[] }} Layer */

const COLORS = 5;

/** The series in use, largest first, with the smallest merged if colors run out. @param {Series[]} series @param {Period} period @param {boolean} gauge */
function layersOf(series, period, gauge) {
  const size = (/** @type {Series} */ { values }) => sum(values.map(([, value]) => value));
  const used = series.filter((each) => size(each) > 0).sort((a, b) => size(b) - size(a));
  if (used.length > COLORS)
    used.push({ name: "other", values: used.splice(COLORS - 1).flatMap((each) => each.values) });
  return used.map(({ name, values }) => ({
    name: name.replaceAll("_", " "),
    values: bucketize(values, period, gauge),
  }));
}

/** Stacked bars, one unit wide and up to 100 high. @param {Layer[]} layers @param {number} top */
function bars(layers, top) {
  return layers.map(({ values }, depth) => {
    const shapes = values.map((value, x) => {
      const below = sum(layers.slice(0, depth).map((layer) => layer.values[x] ?? 0));
      const height = (value / top) * 100;
      return value > 0 ? `M${x + 0.14} ${100 - (below / top) * 100}v${-height}h.72v${height}z` : "";
    });
    return svg("path", { class: `bars color-${depth}`, d: shapes.join("") });
  });
}

/** @param {number[]} values @param {number} top */
function area(values, top) {
  const line = values.map((value, x) => `${x ? "L" : "M"}${x} ${100 - (value / top) * 100}h1`).join("");
  return [svg("path", { class: "area", d: `${line}V100H0z` }), svg("path", { class: "curve", d: line })];
}

/**
 * Lets the pointer and the arrow keys select a bucket.
 * @param {SVGElement} plot
 * @param {number} buckets
 * @param {(index: number | null) => void} show
 */
function explore(plot, buckets, show) {
  const cursor = svg("rect", { class: "cursor", x: -1, width: 0, height: 100 });
  plot.prepend(cursor);
  let at = buckets;
  const move = (/** @type {number | null} */ index) => {
    at = index === null ? buckets : Math.max(0, Math.min(index, buckets - 1));
    cursor.setAttribute("x", String(at));
    cursor.setAttribute("width", index === null ? "0" : "1");
    show(index === null ? null : at);
  };
  plot.addEventListener("pointermove", (event) => {
    const { left, width } = plot.getBoundingClientRect();
    move(Math.floor(((event.clientX - left) / width) * buckets));
  });
  plot.addEventListener("keydown", (event) => {
    const index = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: buckets }[event.key];
    if (index === undefined) return;
    event.preventDefault();
    move(index);
  });
  for (const type of ["pointerleave", "blur"]) plot.addEventListener(type, () => move(null));
  move(null);
}

/**
 * A chart with a headline figure, a legend, and the same data as a table.
 * @param {{ title: string, bytes: boolean, gauge: boolean }} kind
 * @param {Series[]} series
 * @param {Period} period
 */
export function chart({ title, bytes, gauge }, series, period) {
  const { start, step, buckets } = period;
  const layers = layersOf(series, period, gauge);
  const totals = Array.from({ length: buckets }, (_, x) => sum(layers.map((layer) => layer.values[x] ?? 0)));
  const peak = Math.max(...totals);
  const top = axisTop(peak, bytes);
  const amount = bytes ? byteSize : count;
  const time = (/** @type {number} */ x) => localMinute((start + x * step) * 1000);
  const tick = (/** @type {number} */ x) => (step * buckets > 86_400 ? time(x).slice(0, 10) : time(x).slice(11));

  const label = `${title} since ${time(0)}, peak ${amount(peak)}. Use the arrow keys to read values.`;
  const plot = svg(
    "svg",
    {
      class: "plot",
      viewBox: `0 0 ${buckets} 100`,
      preserveAspectRatio: "none",
      role: "img",
      tabindex: 0,
      "aria-label": label,
    },
    svg("path", { class: "gridlines", d: [0, 50, 100].map((y) => `M0 ${y}H${buckets}`).join("") }),
    gauge ? area(totals, top) : bars(layers, top),
  );
  const headline = h("p", { class: "headline", "aria-live": "polite" });
  const legend = h("div", { class: "legend" });
  explore(plot, buckets, (x) => {
    const pick = (/** @type {number[]} */ values) =>
      amount(x === null && !gauge ? sum(values) : (values.at(x ?? -1) ?? 0));
    const overall = gauge ? "at the last sample" : `in total, ${roughly(step * 1000)} per bar`;
    fill(headline, h("strong", {}, pick(totals)), " ", muted(x === null ? overall : time(x)));
    const keys = layers.map(({ name, values }, depth) =>
      h("span", {}, h("span", { class: `dot color-${depth}` }), ` ${name} `, muted(pick(values))),
    );
    fill(legend, series.length > 1 && keys);
  });

  /** @type {Column<number>[]} */
  const columns = layers.map(({ name, values }) => [name, (x) => amount(values[x] ?? 0), "number"]);
  const busy = [...totals.keys()].filter((x) => totals[x]);
  return h(
    "div",
    { class: "chart" },
    headline,
    h(
      "div",
      { class: "axes" },
      h(
        "div",
        { class: "y-axis", "aria-hidden": "true" },
        peak > 0 && [top, top / 2, 0].map((y) => h("span", {}, bytes ? byteSize(y) : compact(y))),
      ),
      plot,
      peak === 0 && h("p", { class: "no-data" }, "Nothing in this period"),
      h(
        "div",
        { class: "x-axis", "aria-hidden": "true" },
        [0, buckets / 2, buckets - 1].map((x) => h("span", {}, tick(x))),
      ),
    ),
    legend,
    peak > 0 && disclosure("Show as table", table(busy, [["Time", time], ...columns])),
  );
}
