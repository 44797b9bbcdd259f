/** @import { StreamRecord } from "../../api/types.js" */
/** @import { Finder } from "../match.js" */
import { CONTEXT, excerpt, literal, normalized } from "../match.js";
import { fieldDecoder, WHOLE } from "./field.js";

/**
 * Searches one message. Between its parts it keeps only enough text for one match and its excerpt.
 * @param {RegExp} pattern
 * @param {number} lookahead
 */
function messageSearch(pattern, lookahead) {
  let text = "";
  /** The offsets in the whole message at which `text` starts, and at which the search continues. */
  let [base, next] = [0, 0];
  /** @type {{ seq: bigint, timestamp: bigint, start: number, offset: number }[]} */
  let sources = [];

  /** Yields the matches that start before the last `reserve` characters. @param {number} reserve */
  function* search(reserve) {
    const end = text.length - reserve;
    pattern.lastIndex = next - base;
    for (const found of text.matchAll(pattern)) {
      const [at, { length }] = [base + found.index, found[0]];
      const source = sources.findLast(({ start }) => start <= at);
      if (found.index >= end || !source) break;
      const { seq, timestamp, start, offset } = source;
      next = at + length;
      yield { seq, timestamp, range: { offset: offset + at - start, length }, ...excerpt(found) };
    }
    next = Math.max(next, base + end);
    const drop = Math.max(next - base - CONTEXT, 0);
    text = text.slice(drop);
    base += drop;
    sources = sources.slice(sources.findLastIndex(({ start }) => start <= next));
  }

  return {
    /** @param {StreamRecord} record @param {number} offset Of `more` in the record's text. @param {string} more */
    *add({ seq, timestamp }, offset, more) {
      if (more) sources.push({ seq, timestamp, start: base + text.length, offset });
      text += more;
      if (base + text.length - next > 2 * lookahead) yield* search(lookahead);
    },
    end: () => search(0),
  };
}

/**
 * Finds every occurrence of literal text in the joined bodies, but none across a gap or two messages.
 * @param {string} wanted
 * @param {boolean} matchCase
 * @param {string} field
 * @returns {Finder}
 */
export function joinedFinder(wanted, matchCase, field = WHOLE) {
  // Normalizing the stream would shift its offsets, so the pattern accepts both forms of each character instead.
  const characters = Array.from(normalized(wanted), (composed) => {
    const decomposed = composed.normalize("NFD");
    return composed === decomposed ? literal(composed) : `(?:${composed}|${literal(decomposed)})`;
  });
  const pattern = new RegExp(`${characters.join("")}|${literal(wanted)}`, matchCase ? "gu" : "giu");
  const lookahead = wanted.length + wanted.normalize("NFD").length + CONTEXT;
  const decode = fieldDecoder(field);
  /** @type {Map<number, ReturnType<typeof messageSearch>>} */
  const open = new Map();

  return function* (record) {
    if (!record || record.afterGap) {
      for (const search of open.values()) yield* search.end();
      open.clear();
    }
    if (!record) return;
    let offset = 0;
    for (const { message, text, ends } of decode(record)) {
      const search = open.get(message) ?? messageSearch(pattern, lookahead);
      open.set(message, search);
      yield* search.add(record, offset, text);
      offset += text.length;
      if (!ends) continue;
      yield* search.end();
      open.delete(message);
    }
  };
}
