/** @import { StreamRecord } from "../../api/types.js" */
import { fromBase64 } from "../../text/bytes.js";
import { commandName } from "../content.js";

/**
 * Returns a function that turns consecutive records into text. A character belongs to the record in which it ends,
 * commands have no text, and bytes that are not UTF-8 become U+FFFD.
 */
export function recordDecoder() {
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  return (/** @type {StreamRecord} */ { headers, body, afterGap }) => {
    // Bytes from both sides of a gap must not form a character.
    if (afterGap) decoder.decode();
    const command = commandName(headers);
    if (command === null) return decoder.decode(fromBase64(body), { stream: true });
    return command === "close" ? decoder.decode() : "";
  };
}
