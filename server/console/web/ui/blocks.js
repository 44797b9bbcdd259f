/** @import { Child, Tone } from "./types.js" */
import { spellInvisible } from "../text/invisible.js";
import { h } from "./dom.js";

/**
 * @param {{ title: string, about?: Child, trail?: [label: string, href: string][], actions?: Child }} head
 * @param {Child[]} content
 */
export function page({ title, about, trail, actions }, ...content) {
  document.title = `${spellInvisible(title)} · Millrace`;
  const crumbs = trail?.map(([label, href]) => h("a", { class: "crumb", href }, label));
  const heading = h(
    "div",
    { class: "heading" },
    crumbs && h("nav", { "aria-label": "Breadcrumb" }, crumbs),
    h("h1", { tabindex: -1 }, withEnds(title)),
    about && h("div", { class: "muted" }, about),
  );
  return h("div", { class: "page" }, h("div", { class: "page-head" }, heading, actions && row(actions)), content);
}

/**
 * The tabs of a basin or a stream.
 * @param {string} base
 * @param {string} first
 * @param {string | undefined} current
 */
export function tabs(base, first, current) {
  const links = [[first], ["Usage", "usage"], ["Settings", "settings"]].map(([label, tab]) =>
    h("a", { class: "tab", href: tab ? `${base}/${tab}` : base, "aria-current": tab === current && "page" }, label),
  );
  return h("nav", { class: "tabs", "aria-label": "Tabs" }, links);
}

/** @param {string | null} title @param {Child[]} content */
export function card(title, ...content) {
  return h("section", { class: "card", "aria-label": title }, title && h("h2", { class: "card-head" }, title), content);
}

/** @param {Child[]} content */
export const row = (...content) => h("div", { class: "row" }, content);

/** @param {Child[]} content */
export const muted = (...content) => h("span", { class: "muted" }, content);

/** Makes spaces at either end of a name visible. @param {string} text */
const withEnds = (text) =>
  text
    .split(/(^\p{Zs}+|\p{Zs}+$)/u)
    .map((part, index) => (index % 2 ? h("span", { class: "invisible" }, "␣".repeat(part.length)) : part));

/** A name that a user chose. @param {string} text */
export const named = (text) => h("bdi", { class: "name" }, withEnds(text));

/** @param {Child} text @param {Tone} tone */
export const badge = (text, tone = "plain") => h("span", { class: `badge ${tone}` }, text);

/** @param {string} title @param {Child} text @param {Child[]} content */
export function empty(title, text, ...content) {
  return h("div", { class: "empty" }, h("h2", {}, title), h("p", { class: "muted" }, text), content);
}

/** Labeled values. Those without a value are left out. @param {Record<string, Child>} values */
export function facts(values, kind = "facts") {
  const known = Object.entries(values).filter(([, value]) => value);
  return h(
    "dl",
    { class: kind },
    known.map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, value))),
  );
}

/**
 * @template T
 * @typedef {[label: string, cell: (item: T) => Child, kind?: string]} Column
 */

/**
 * @template T
 * @param {T[]} items
 * @param {Column<T>[]} columns
 */
export function table(items, columns) {
  const head = columns.map(([label, , kind]) => h("th", { scope: "col", class: kind }, label));
  const cells = (/** @type {T} */ item) =>
    columns.map(([label, cell, kind]) => h("td", { class: kind, "data-label": label }, cell(item)));
  const body = h(
    "tbody",
    {},
    items.map((item) => h("tr", {}, cells(item))),
  );
  return h(
    "div",
    { class: columns.length > 4 ? "table wide" : "table" },
    h("table", {}, h("thead", {}, h("tr", {}, head)), body),
  );
}
