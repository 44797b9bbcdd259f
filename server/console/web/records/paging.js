/** @import { StreamRecord, StreamRef } from "../api/types.js" */
import { read, tailOf } from "../api/records.js";
import { parseU64 } from "../text/parse.js";
import { MAX_BYTES, weight } from "./buffer.js";

const PAGE_SIZE = 100n;

/** @type {(a: bigint, b: bigint) => bigint} */
// biome-ignore lint/complexity/useMathMinMax: Math.min does not take bigints
const min = (a, b) => (a < b ? a : b);

/**
 * Reads from `start` until `end`, or until the page is full. `next` is where it stopped.
 * @param {StreamRef} ref
 * @param {bigint} start
 * @param {bigint} end
 * @param {AbortSignal} signal
 */
async function forward(ref, start, end, signal) {
  /** @type {StreamRecord[]} */
  const records = [];
  let next = min(start, end);
  let bytes = 0;
  while (next < end && records.length < PAGE_SIZE) {
    const count = min(end - next, PAGE_SIZE - BigInt(records.length));
    const batch = (await read(ref, { seq_num: next, count }, signal)).records.filter((record) => record.seq < end);
    if (batch.length === 0) return { records, next: end };
    for (const record of batch) {
      bytes += weight(record);
      if (bytes > MAX_BYTES && records.length > 0) return { records, next };
      records.push(record);
      next = record.seq + 1n;
    }
  }
  return { records, next };
}

/** Reads the page that ends at `end`. @param {StreamRef} ref @param {bigint} end @param {AbortSignal} signal */
async function backward(ref, end, signal) {
  let size = min(PAGE_SIZE, end);
  for (;;) {
    const page = await forward(ref, end - size, end, signal);
    if (page.next === end) return page;
    // Large records filled the page early, so start closer to the end.
    size = min(BigInt(page.records.length), size / 2n);
  }
}

/**
 * Reads the page that the URL selects with `seq`, `time` or `before`; by default, the latest.
 * @param {StreamRef} ref
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 */
export async function readPage(ref, query, signal) {
  const [seq, timestamp, before] = ["seq", "time", "before"].map((name) => {
    const text = query.get(name);
    return text === null ? undefined : parseU64(text, `"${name}" in the address`);
  });
  const tail = await tailOf(ref, signal);
  const start =
    timestamp === undefined ? seq : ((await read(ref, { timestamp, count: 1 }, signal)).records[0]?.seq ?? tail);
  const page =
    start === undefined
      ? await backward(ref, min(before ?? tail, tail), signal)
      : await forward(ref, start, tail, signal);
  return { ...page, tail };
}
