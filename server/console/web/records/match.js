/** @import { Content, StreamRecord } from "../api/types.js" */
import { decodeText, fromBase64 } from "../text/bytes.js";

/**
 * A match and the record in which it starts. In joined text, `range` counts from the start of that record's text.
 * @typedef {{ seq: bigint, timestamp: bigint, inHeader?: boolean, range?: { offset: number, length: number } }} Place
 * @typedef {Place & ReturnType<typeof excerpt>} Hit
 */
/** @typedef {(record: StreamRecord | null) => Iterator<Hit, void>} Finder Takes each record in turn, and then null. */

const BEFORE = 60;
const AFTER = 60;
/** Longer than any emoji sequence. */
const MARGIN = 32;
/** The text that an excerpt needs on each side of a match. */
export const CONTEXT = Math.max(BEFORE, AFTER) + MARGIN;
const LOSSY = new TextDecoder("utf-8", { ignoreBOM: true });
const GRAPHEMES = new Intl.Segmenter();

/** Sorting combining marks takes quadratic time, so runs that no language has go in pieces. @param {string} text */
export const normalized = (text) => Array.from(text.split(/(\p{M}{32})/u), (piece) => piece.normalize()).join("");

/** Escapes text for a regular expression. @param {string} text */
export const literal = (text) => text.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&");

/** Text inside binary data is found too. @param {string} base64 */
const searchable = (base64) => normalized(decodeText(base64) ?? LOSSY.decode(fromBase64(base64)));

/** A match and what surrounds it, cut between whole characters. @param {RegExpExecArray} found */
export function excerpt({ input, index: start, 0: { length } }) {
  const end = start + length;
  const from = Math.max(start - BEFORE - MARGIN, 0);
  const parts = { before: "", match: "", after: "" };
  for (const { segment, index } of GRAPHEMES.segment(input.slice(from, end + AFTER + MARGIN))) {
    const at = from + index;
    if (at >= end + AFTER) return { ...parts, after: `${parts.after}…` };
    if (at >= end) parts.after += segment;
    else if (at + segment.length > start) parts.match += segment;
    else parts.before = at < start - BEFORE ? "…" : parts.before + segment;
  }
  return parts;
}

/**
 * Returns a function that finds literal text in a record's body, or else in a header written as `name: value`.
 * @param {string} text
 * @param {boolean} matchCase
 */
export function matcher(text, matchCase) {
  const pattern = new RegExp(literal(normalized(text)), matchCase ? "u" : "iu");
  return (/** @type {Content} */ { headers, body }) => {
    let found = pattern.exec(searchable(body));
    const inHeader = !found;
    for (const header of headers) found ??= pattern.exec(header.map(searchable).join(": "));
    return found && { inHeader, ...excerpt(found) };
  };
}

/** Finds the first match in each record. @param {string} text @param {boolean} matchCase @returns {Finder} */
export function recordFinder(text, matchCase) {
  const find = matcher(text, matchCase);
  return function* (record) {
    const found = record && find(record);
    if (found) yield { seq: record.seq, timestamp: record.timestamp, ...found };
  };
}
