/** @import { StreamRecord } from "../api/types.js" */
/** @import { Child } from "../ui/types.js" */
import { fromBase64, headOf, hexDump, sizeOf, toHex, toText } from "../text/bytes.js";
import { isJson, layOutJson } from "../text/json-layout.js";
import { badge, muted } from "../ui/blocks.js";
import { h, multiline } from "../ui/dom.js";

const PREVIEW_BYTES = 240;
/** Larger bodies are checked for JSON only when they are expanded. */
const PREVIEW_JSON_BYTES = 16 << 10;

/** @param {string} base64 @param {number} limit */
function decode(base64, limit) {
  const bytes = headOf(base64, limit);
  const cut = sizeOf(base64) > limit;
  const text = toText(bytes, cut);
  // What is left of an emoji at the cut would be spelled out.
  return { bytes, text: cut && text ? text.replace(/\p{DI}{1,5}$/u, "") : text, more: cut ? "…" : "" };
}

/** @param {string} base64 */
const holdsJson = (base64) => isJson(toText(fromBase64(base64)) ?? "");

/** @param {string} text @param {boolean} indent */
function highlight(text, indent) {
  return Array.from(layOutJson(text, indent), ([kind, token]) =>
    kind === "syntax" ? new Text(token) : h("span", { class: `json-${kind}` }, token),
  );
}

/** The start of a header's name or value: text if it is UTF-8, and otherwise hex. @param {string} base64 @param {number} limit */
export function shortText(base64, limit) {
  const { bytes, text, more } = decode(base64, limit);
  return h("bdi", {}, text ?? h("span", { class: "invisible" }, toHex(bytes)), more);
}

/** The name of a command record, and null for any other. @param {StreamRecord["headers"]} headers */
export function commandName(headers) {
  const [header] = headers;
  return headers.length === 1 && header?.[0] === "" ? atob(header[1]) : null;
}

/** The sequence number in a trim command, and null for any other record. @param {StreamRecord} record */
export function trimPoint({ headers, body }) {
  if (sizeOf(body) !== 8 || commandName(headers) !== "trim") return null;
  return new DataView(fromBase64(body).buffer).getBigUint64(0);
}

/** Describes a command record, and returns null for any other. @param {StreamRecord} record @returns {Child} */
export function commandPreview(record) {
  const { headers, body } = record;
  const name = commandName(headers);
  if (name === "close") return [badge("close", "info"), "End of the stream"];
  if (name === "fence")
    return [
      badge("fence", "info"),
      body ? ["Set the fencing token to ", shortText(body, 36)] : "Clear the fencing token",
    ];
  const point = trimPoint(record);
  return point === null ? null : [badge("trim", "warn"), `Delete the records before ${point}`];
}

/** A body on one line. @param {string} body @param {string} format @returns {Child} */
export function bodyPreview(body, format) {
  if (!body) return h("em", { class: "muted" }, "empty");
  const { bytes, text, more } = decode(body, PREVIEW_BYTES);
  if (format === "hex") return toHex(bytes) + more;
  if (text === null) return [badge("binary"), muted(toHex(bytes), more)];
  if (format !== "json" || sizeOf(body) > PREVIEW_JSON_BYTES) return [text, more];
  return [holdsJson(body) ? highlight(text, false) : [badge("not JSON"), text], more];
}

/** The first `limit` bytes of a body. @param {string} body @param {string} format @param {number} limit */
export function bodyBlock(body, format, limit) {
  const { bytes, text } = decode(body, limit);
  if (format === "hex" || text === null) return h("pre", { class: "body hex" }, new Text(hexDump(bytes)));
  return h("pre", { class: "body" }, format === "json" && holdsJson(body) ? highlight(text, true) : multiline(text));
}
