// Chooses what to join of each record. A field is WHOLE, ANSWER, or a path as `stringsOf` spells it.
/** @import { StreamRecord } from "../../api/types.js" */
import { deltasOf } from "./answer.js";
import { recordDecoder } from "./decode.js";
import { OTHER_TEXT, stringsOf, valueParser } from "./values.js";

export const WHOLE = "none";
export const ANSWER = "answer";
/** Follows each message of an answer. */
export const SEPARATOR = "\n\n";

/** Returns a function that turns consecutive records into their JSON values. */
function valueDecoder() {
  const [decode, parse] = [recordDecoder(), valueParser()];
  return (/** @type {StreamRecord} */ record) => parse(decode(record), record.afterGap);
}

/** Returns a function that turns consecutive records into text. @param {string} field @returns {(record: StreamRecord) => string} */
export function fieldDecoder(field) {
  if (field === WHOLE) return recordDecoder();
  const decode = valueDecoder();
  if (field !== ANSWER) return (record) => Array.from(stringsIn(decode(record), field), ([, text]) => text).join("");
  let inMessage = false;
  return (record) => {
    const deltas = decode(record).flatMap((value) => deltasOf(value));
    // A search and a page start at different records, but must agree on the offsets in any record that has text.
    if (deltas.some(({ text }) => text)) inMessage = true;
    let joined = "";
    for (const { text, boundary } of deltas) {
      inMessage ||= text !== "";
      joined += boundary && inMessage ? text + SEPARATOR : text;
      inMessage &&= !boundary;
    }
    return joined;
  };
}

/** @param {unknown[]} values @param {string} [only] */
function* stringsIn(values, only) {
  for (const value of values) yield* stringsOf(value, only);
}

/**
 * The library whose answer these records hold. Null if they also hold other text, which may only be quoting an event.
 * @param {StreamRecord[]} records
 */
export function detectAnswer(records) {
  const decode = valueDecoder();
  // A later page may start inside a line.
  let mayBeCut = Boolean(records[0]?.seq);
  /** @type {string | undefined} */
  let library;
  for (const record of records) {
    for (const value of decode(record)) {
      if (value === OTHER_TEXT && !mayBeCut) return null;
      mayBeCut = false;
      library ??= deltasOf(value).find(({ text }) => text)?.library;
    }
  }
  return library ?? null;
}

const MAX_FIELDS = 1000;

/** The paths that have text in these records, the most frequent first. @param {StreamRecord[]} records */
export function fieldsOf(records) {
  const decode = valueDecoder();
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const record of records) {
    for (const [path, text] of stringsIn(decode(record))) {
      if (text && (counts.size < MAX_FIELDS || counts.has(path))) counts.set(path, (counts.get(path) ?? 0) + 1);
    }
  }
  return [...counts].sort((a, b) => b[1] - a[1]).map(([path]) => path);
}
