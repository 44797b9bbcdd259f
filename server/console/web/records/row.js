/** @import { StreamRecord } from "../api/types.js" */
import { sizeOf } from "../text/bytes.js";
import { byteSize, localTime } from "../text/format.js";
import { h } from "../ui/dom.js";
import { bodyPreview, commandPreview, shortText } from "./content.js";
import { recordDetail } from "./detail.js";

const HEADERS_SHOWN = 2;

/** @param {StreamRecord["headers"]} headers */
function chips(headers) {
  const shown = headers
    .slice(0, HEADERS_SHOWN)
    .map(([name, value]) => h("span", { class: "chip" }, shortText(name, 20), ": ", shortText(value, 28)));
  return [shown, headers.length > HEADERS_SHOWN && h("span", { class: "chip" }, `+${headers.length - HEADERS_SHOWN}`)];
}

export function columnHeads() {
  const heads = Object.entries({ seq: "Seq", time: "Local time", preview: "Record", size: "Size" });
  return h(
    "div",
    { class: "line heads", "aria-hidden": "true" },
    heads.map(([kind, label]) => h("span", { class: kind }, label)),
  );
}

/** @param {bigint} seq */
export const gapNote = (seq) => h("p", { class: "gap" }, `Records before ${seq} were trimmed or have expired`);

/** One line that expands. @param {StreamRecord} record @param {string} format */
export function recordRow(record, format, open = false) {
  const { seq, timestamp, headers, body, afterGap } = record;
  const content = commandPreview(record) ?? [chips(headers), h("span", { class: "text" }, bodyPreview(body, format))];
  const line = h(
    "summary",
    { class: "line", tabindex: -1 },
    h("span", { class: "seq" }, String(seq)),
    h("span", { class: "time" }, localTime(timestamp)),
    h("span", { class: "preview" }, content),
    h("span", { class: "size" }, byteSize(sizeOf(body))),
  );
  const details = h("details", { class: "record", open }, line);
  details.addEventListener("toggle", () => {
    line.nextSibling?.remove();
    if (details.open) details.append(recordDetail(record, format));
    if (line.matches(":focus")) details.scrollIntoView({ block: "nearest" });
  });
  return h("li", {}, afterGap && gapNote(seq), details);
}
