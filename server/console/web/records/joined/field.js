// Chooses what to join of each record. A field is WHOLE, ANSWER, or a path as `stringsOf` spells it.
/** @import { StreamRecord } from "../../api/types.js" */
/** @import { Delta } from "./answer.js" */
import { deltasOf } from "./answer.js";
import { recordDecoder } from "./decode.js";
import { OTHER_TEXT, stringsOf, valueParser } from "./values.js";

export const WHOLE = "none";
export const ANSWER = "answer";
/** Beyond this, the message that has been silent longest is taken to have ended. */
const MAX_OPEN_MESSAGES = 1000;

/**
 * A part of a record's text. The messages of an answer can be interleaved, and any other field is a single message.
 * @typedef {{ message: number, text: string, ends: boolean }} Piece
 */

/** Returns a function that turns consecutive records into their JSON values. */
function valueDecoder() {
  const [decode, parse] = [recordDecoder(), valueParser()];
  return (/** @type {StreamRecord} */ record) => parse(decode(record), record.afterGap);
}

/** Returns a function that assigns consecutive deltas to messages. One without an ID continues the latest message. */
function messageSorter() {
  /** @type {Map<string, number>} The open messages by ID, the latest last. */
  const open = new Map();
  let [latest, count] = ["", 0];
  return (/** @type {Delta} */ { id, text, boundary }) => {
    if (id) latest = id;
    const message = open.get(latest) ?? count++;
    open.delete(latest);
    if (!boundary) open.set(latest, message);
    const pieces = [{ message, text, ends: boundary }];
    const [oldest] = open;
    if (oldest && open.size > MAX_OPEN_MESSAGES) {
      open.delete(oldest[0]);
      pieces.push({ message: oldest[1], text: "", ends: true });
    }
    return pieces;
  };
}

/** Returns a function that turns consecutive records into text. @param {string} field @returns {(record: StreamRecord) => Piece[]} */
export function fieldDecoder(field) {
  const single = (/** @type {string} */ text) => [{ message: 0, text, ends: false }];
  if (field === WHOLE) {
    const decode = recordDecoder();
    return (record) => single(decode(record));
  }
  const decode = valueDecoder();
  if (field !== ANSWER) {
    return (record) => single(Array.from(stringsIn(decode(record), field), ([, text]) => text).join(""));
  }
  const sort = messageSorter();
  return (record) => decode(record).flatMap((value) => deltasOf(value).flatMap(sort));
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
