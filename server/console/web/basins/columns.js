/** @import { Resource } from "../api/types.js" */
/** @import { Column } from "../ui/blocks.js" */
import { localMinute } from "../text/format.js";
import { badge, muted, named } from "../ui/blocks.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";

/**
 * The columns of a list of basins or streams.
 * @param {"basins" | "stream"} kind
 * @param {(name: string) => string} link
 * @param {Column<Resource>} detail
 * @returns {Column<Resource>[]}
 */
export function resourceColumns(kind, link, detail) {
  const title = (/** @type {Resource} */ { name, deleted_at }) =>
    deleted_at
      ? h("span", { class: "item muted" }, icon(kind), named(name), badge("Deleting", "warn"))
      : h("a", { class: "item", href: link(name) }, icon(kind), named(name));
  return [["Name", title, "main"], detail, ["Created", (item) => muted(localMinute(item.created_at)), "number"]];
}
