/** @import { StreamRecord } from "../api/types.js" */
import { writeJson } from "../api/json.js";
import { fromBase64, toText } from "../text/bytes.js";
import { byteSize, localTime, plural } from "../text/format.js";
import { facts, muted, row } from "../ui/blocks.js";
import { button, enable } from "../ui/controls.js";
import { copyButton, download } from "../ui/copy.js";
import { fill, h } from "../ui/dom.js";
import { bodyBlock, shortText } from "./content.js";

const FIRST_BYTES = 4 << 10;
const MOST_BYTES = 64 << 10;
const MOST_HEADERS = 50;

/** @param {StreamRecord["headers"]} headers */
function headerList(headers) {
  const pairs = headers
    .slice(0, MOST_HEADERS)
    .map(([name, value]) => [h("dt", {}, shortText(name, 256)), h("dd", {}, shortText(value, 1024))]);
  const hidden = headers.length - pairs.length;
  return [
    h("dl", { class: "headers" }, pairs),
    hidden > 0 && muted(`Download the record for ${plural(hidden, "more header")}.`),
  ];
}

/** An expanded record. @param {StreamRecord} record @param {string} format */
export function recordDetail({ seq, timestamp, headers, body }, format) {
  const bytes = fromBase64(body);
  const text = toText(bytes);
  const block = h("div");
  const extent = muted();
  const more = button("Show more", () => show(MOST_BYTES), { kind: "small" });
  /** @param {number} limit */
  function show(limit) {
    fill(block, bodyBlock(body, format, limit));
    fill(extent, bytes.length > limit && `Showing the first ${byteSize(limit)} of ${byteSize(bytes.length)}.`);
    enable(more, limit < MOST_BYTES);
  }
  show(FIRST_BYTES);
  const look = /** @type {const} */ ({ kind: "quiet small", icon: "download" });
  const actions = row(
    text && copyButton("body", text),
    button("Download body", () => download(`record-${seq}.bin`, bytes), look),
    button(
      "Download record",
      () => download(`record-${seq}.json`, writeJson({ seq_num: seq, timestamp, headers, body })),
      look,
    ),
  );
  const about = facts({ Time: localTime(timestamp), Timestamp: String(timestamp), Body: plural(bytes.length, "byte") });
  return h(
    "div",
    { class: "detail" },
    h("div", { class: "row spread" }, about, actions),
    headers.length > 0 && headerList(headers),
    body && block,
    bytes.length > FIRST_BYTES && row(more, extent),
  );
}
