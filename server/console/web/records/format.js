// Chooses the format in which a stream opens.
/** @import { StreamRecord } from "../api/types.js" */
import { headOf, toText } from "../text/bytes.js";
import { commandName } from "./content.js";

export const FORMATS = { joined: "Joined", text: "Text", json: "JSON", hex: "Hex" };

/** Returns null for the type of a stream that was created without one, which may hold anything. */
export function formatOfType(contentType = "") {
  const type = contentType.replace(/;.*/, "").trim().toLowerCase();
  if (type === "application/octet-stream") return null;
  if (/^application\/(.+\+)?json$/.test(type)) return "json";
  if (/^text\/|[/+-](ndjson|jsonl|xml|yaml)$/.test(type)) return "joined";
  // curl labels any body as a form.
  return ["", "application/x-www-form-urlencoded"].includes(type) ? "text" : "hex";
}

/** @param {StreamRecord[]} records */
export function formatOfContent(records) {
  const isBinary = (/** @type {StreamRecord} */ { headers, body }) => {
    const head = headOf(body, 256);
    return commandName(headers) === null && (head.some((byte) => byte < 9) || toText(head, true) === null);
  };
  return records.some(isBinary) ? "hex" : "text";
}
