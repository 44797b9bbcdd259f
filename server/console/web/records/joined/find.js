/** @import { Finder } from "../match.js" */
import { CONTEXT, excerpt, literal, normalized } from "../match.js";
import { fieldDecoder, WHOLE } from "./field.js";

/**
 * Finds every occurrence of literal text in the joined bodies, but none across a gap. Between records it keeps only
 * enough text for one match and its excerpt.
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
  let text = "";
  /** The offsets in the whole stream at which `text` starts, and at which the search continues. */
  let [base, next] = [0, 0];
  /** @type {{ seq: bigint, timestamp: bigint, start: number }[]} */
  let sources = [];

  /** Yields the matches that start before the last `reserve` characters. @param {number} reserve */
  function* search(reserve) {
    const end = text.length - reserve;
    pattern.lastIndex = next - base;
    for (const found of text.matchAll(pattern)) {
      const [at, { length }] = [base + found.index, found[0]];
      const source = sources.findLast(({ start }) => start <= at);
      if (found.index >= end || !source) break;
      const { seq, timestamp, start } = source;
      next = at + length;
      yield { seq, timestamp, range: { offset: at - start, length }, ...excerpt(found) };
    }
    next = Math.max(next, base + end);
    const drop = reserve === 0 ? text.length : Math.max(next - base - CONTEXT, 0);
    text = text.slice(drop);
    base += drop;
    sources = sources.slice(sources.findLastIndex(({ start }) => start <= next));
  }

  return function* (record) {
    if (!record || record.afterGap) yield* search(0);
    if (!record) return;
    const more = decode(record);
    if (more) sources.push({ seq: record.seq, timestamp: record.timestamp, start: base + text.length });
    text += more;
    if (base + text.length - next > 2 * lookahead) yield* search(lookahead);
  };
}
