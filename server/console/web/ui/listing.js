/** @import { ListQuery, Page } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { Column } from "./blocks.js" */
/** @import { Child } from "./types.js" */
import { hasCode } from "../api/errors.js";
import { setQuery } from "../app/location.js";
import { plural } from "../text/format.js";
import { card, empty, muted, named, row, table } from "./blocks.js";
import { button, enable, input } from "./controls.js";
import { fill, h } from "./dom.js";
import { inlineForm } from "./form.js";
import { icon } from "./icons.js";
import { failure } from "./notice.js";
import { region } from "./region.js";

const PAGE_SIZE = 50;

/**
 * @template T
 * @typedef {object} Listing
 * @property {string} noun
 * @property {(query: ListQuery, signal: AbortSignal) => Promise<Page<T>>} list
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
 * A table with prefix search and paging, both kept in the URL.
 * @template T
 * @param {View} view
 * @param {Listing<T>} options
 */
export function listing(view, { noun, list, name, columns, none, byName, byNameInOutage }) {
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
  const refresh = button("", () => results.reload(), { kind: "quiet small", icon: "refresh", label: "Refresh" });
  const toolbar = h(
    "div",
    { class: "toolbar" },
    h("div", { class: "search" }, icon("search"), search),
    row(summary, refresh, pager),
  );

  /** @param {AbortSignal} signal */
  async function load(signal) {
    const prefix = view.query.get("prefix") ?? "";
    enable(first, after() !== "");
    enable(previous, after() !== "" && earlierPages().length > 0);
    enable(next, false);
    const { items, more } = await list({ prefix, start_after: after(), limit: PAGE_SIZE }, signal);
    lastName = items.map(name).at(-1) ?? "";
    enable(next, more);
    pager.hidden = !more && !after();
    fill(summary, plural(items.length, noun), !pager.hidden && " on this page");
    if (items.length > 0) return table(items, columns);
    if (after()) return empty(`No more ${noun}s`, "This page is past the end of the list.");
    return prefix ? empty(`No matching ${noun}s`, ["No name starts with ", named(prefix), "."]) : none();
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
  return { element: card(null, toolbar, results.element), reload: results.reload };
}
