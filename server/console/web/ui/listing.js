/** @import { ListQuery, Page } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Column } from "./blocks.js" */
/** @import { Child } from "./types.js" */
import { hasCode } from "../api/errors.js";
import { setQuery } from "../app/location.js";
import { count, plural } from "../text/format.js";
import { card, empty, muted, named, row, table } from "./blocks.js";
import { button, enable, input, segmented } from "./controls.js";
import { fill, h } from "./dom.js";
import { inlineForm } from "./form.js";
import { icon } from "./icons.js";
import { failure, notice } from "./notice.js";
import { prefixWarning } from "./prefix-warning.js";
import { region } from "./region.js";

const PAGE_SIZE = 50;

/**
 * @template T
 * @typedef {object} Listing
 * @property {string} noun
 * @property {string} [basin] The basin of the items, if they are streams.
 * @property {(query: ListQuery, signal: AbortSignal) => Promise<Page<T>>} list
 * @property {{ max: number, list(prefix: string, signal: AbortSignal): Promise<T[] | null> }} [latest] Offers a second
 *   order. `list` returns all items, latest first, or null if there are more than `max`.
 * @property {(item: T) => string} name
 * @property {Column<T>[]} columns
 * @property {() => Child} none Shown when there are no items at all.
 * @property {[action: string, run: (name: string) => void]} byName Offered to a token that cannot list.
 * @property {string} [byNameInOutage] Offers it also while the list is unavailable, with this explanation.
 */

/** @param {string} noun @param {Listing<unknown>["byName"]} byName @param {string} why */
function nameForm(noun, [action, run], why) {
  const name = input({ "aria-label": `Name of the ${noun}`, placeholder: `Name of the ${noun}`, required: true });
  const controls = inlineForm(() => run(name.value), name, h("button", { class: "button primary" }, action));
  return empty(`${action} a ${noun} by name`, why, controls);
}

/** Where the earlier pages start. The API only pages forward, so the history entry remembers them. @returns {string[]} */
const earlierPages = () => history.state?.earlier ?? [];

/**
 * A table with prefix search, order and paging, all kept in the URL.
 * @template T
 * @param {View} view
 * @param {Listing<T>} options
 */
export function listing(view, { noun, basin, list, latest, name, columns, none, byName, byNameInOutage }) {
  const label = `Search ${noun}s by prefix`;
  const search = input({
    type: "search",
    "aria-label": label,
    placeholder: label,
    "aria-keyshortcuts": "/",
    value: view.query.get("prefix"),
  });
  const after = () => view.query.get("after") ?? "";
  let lastName = "";
  const first = button("First", () => turn("", []));
  const previous = button("Previous", () => turn(earlierPages().at(-1) ?? "", earlierPages().slice(0, -1)));
  const next = button("Next", () => turn(lastName, [...earlierPages(), after()]));
  const pager = h("div", { class: "joined", hidden: true }, first, previous, next);
  const summary = muted();
  summary.role = "status";
  /** @type {T[] | null | undefined} Kept for the later pages, so that a write between two of them skips no item. */
  let sorted;
  const reload = () => {
    sorted = undefined;
    return results.reload();
  };
  const refresh = button("", reload, { kind: "quiet small", icon: "refresh", label: "Refresh" });
  const byLatest = () => view.query.get("order") === "latest";
  const order = segmented("Order", { "": "By name", latest: "Latest first" }, byLatest() ? "latest" : "", (value) => {
    setQuery(view, { order: value });
    turn("", [], "replaceState");
  });
  const toolbar = h(
    "div",
    { class: "toolbar" },
    h("div", { class: "search" }, icon("search"), search),
    row(summary, refresh, latest && order, pager),
  );

  /** @param {string} prefix @param {AbortSignal} signal @returns {Promise<Page<T> & { note?: Child }>} */
  async function readPage(prefix, signal) {
    const inNameOrder = () => list({ prefix, start_after: after(), limit: PAGE_SIZE }, signal);
    if (!latest || !byLatest()) return await inNameOrder();
    if (sorted === undefined || !after()) sorted = await latest.list(prefix, signal);
    if (!sorted) {
      const remedy = `They are listed by name. Search for a prefix that at most ${count(latest.max)} of them have.`;
      return { ...(await inNameOrder()), note: notice("info", `Too many ${noun}s to sort`, remedy) };
    }
    const start = sorted.findIndex((item) => name(item) === after()) + 1;
    return { items: sorted.slice(start, start + PAGE_SIZE), more: start + PAGE_SIZE < sorted.length };
  }

  /** @param {AbortSignal} signal */
  async function load(signal) {
    const prefix = view.query.get("prefix") ?? "";
    enable(first, after() !== "");
    enable(previous, after() !== "" && earlierPages().length > 0);
    enable(next, false);
    const { items, more, note } = await readPage(prefix, signal);
    lastName = items.map(name).at(-1) ?? "";
    enable(next, more);
    pager.hidden = !more && !after();
    fill(summary, plural(items.length, noun), !pager.hidden && " on this page");
    if (items.length > 0) return [note, table(items, columns)];
    if (after()) return empty(`No more ${noun}s`, "This page is past the end of the list.");
    if (!prefix) return none();
    return [prefixWarning(prefix, basin), empty(`No matching ${noun}s`, ["No name starts with ", named(prefix), "."])];
  }

  const results = region(view.signal, (signal) =>
    load(signal).catch((error) => {
      if (byNameInOutage && hasCode(error, "unavailable", "hot_server")) {
        return [failure(error, () => refresh.click()), nameForm(noun, byName, byNameInOutage)];
      }
      if (!hasCode(error, "permission_denied")) throw error;
      toolbar.hidden = true;
      return [failure(error), nameForm(noun, byName, `This works without permission to list ${noun}s.`)];
    }),
  );

  /** @param {string} start @param {string[]} earlier @param {"pushState" | "replaceState"} how */
  function turn(start, earlier, how = "pushState") {
    if (view.signal.aborted) return;
    setQuery(view, { prefix: search.value, after: start }, how);
    history.replaceState({ earlier }, "");
    void results.reload();
  }

  let typing = 0;
  search.addEventListener("input", () => {
    clearTimeout(typing);
    typing = window.setTimeout(() => turn("", [], "replaceState"), 150);
  });
  return { element: card(null, toolbar, results.element), reload };
}
