/** @import { Resource } from "../api/types.js" */
/** @import { Column } from "../ui/blocks.js" */
import { expiryText, prefixText } from "../config/fields.js";
import { localMinute } from "../text/format.js";
import { badge, muted, named } from "../ui/blocks.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";

/** The prefix of a watch or queue, or the settings of a stream that Durable Streams created. @param {Resource} item */
function note(item) {
  if (item.watch) return h("small", { class: "muted" }, "Watch of ", prefixText(item.watch));
  if (item.queue) return h("small", { class: "muted" }, "Queue of ", prefixText(item.queue));
  const expiry = expiryText(item);
  const source = item.forked_from && [" · fork of ", named(item.forked_from)];
  return (
    item.content_type && h("small", { class: "muted" }, item.content_type, expiry && ` · expires ${expiry}`, source)
  );
}

/**
 * The columns of a list of basins or streams.
 * @param {"basins" | "stream"} kind
 * @param {(name: string) => string} link
 * @param {Column<Resource>[]} details
 * @returns {Column<Resource>[]}
 */
export function resourceColumns(kind, link, ...details) {
  const title = (/** @type {Resource} */ { name, deleted_at, cipher, summary }) =>
    deleted_at
      ? h("span", { class: "item muted" }, icon(kind), named(name), badge("Deleting", "warn"))
      : h(
          "a",
          { class: "item", href: link(name) },
          icon(kind),
          named(name),
          summary?.closed && badge("Closed"),
          cipher && badge(cipher, "info"),
        );
  return [
    ["Name", (item) => [title(item), note(item)], "main"],
    ...details,
    ["Created", (item) => muted(localMinute(item.created_at)), "number"],
  ];
}
