/** @import { StreamRecord, StreamRef } from "../api/types.js" */
/** @import { Limits } from "./buffer.js" */
import { read, recordBefore, tailOf } from "../api/records.js";
import { headOf } from "../text/bytes.js";
import { parseU64 } from "../text/parse.js";
import { LEAD_RECORDS, weight } from "./buffer.js";

/** @type {(a: bigint, b: bigint) => bigint} */
// biome-ignore lint/complexity/useMathMinMax: Math.min does not take bigints
const min = (a, b) => (a < b ? a : b);

/**
 * Reads from `start` until `end`, or until the page is full. `next` is where it stopped.
 * @param {StreamRef} ref
 * @param {bigint} start
 * @param {bigint} end
 * @param {Limits} limits
 * @param {AbortSignal} signal
 */
async function forward(ref, start, end, limits, signal) {
  /** @type {StreamRecord[]} */
  const records = [];
  let next = min(start, end);
  let bytes = 0;
  while (next < end && records.length < limits.page) {
    const count = min(end - next, limits.page - BigInt(records.length));
    const batch = (await read(ref, { seq_num: next, count }, signal)).records.filter((record) => record.seq < end);
    if (batch.length === 0) return { records, next: end };
    for (const record of batch) {
      bytes += weight(record);
      if (bytes > limits.bytes && records.length > 0) return { records, next };
      records.push(record);
      next = record.seq + 1n;
    }
  }
  return { records, next };
}

/** Reads the page that ends at `end`. @param {StreamRef} ref @param {bigint} end @param {Limits} limits @param {AbortSignal} signal */
async function backward(ref, end, limits, signal) {
  let size = min(limits.page, end);
  for (;;) {
    const page = await forward(ref, end - size, end, limits, signal);
    if (page.next === end) return page;
    // Large records filled the page early, so start closer to the end.
    size = min(BigInt(page.records.length), size / 2n);
  }
}

/**
 * Reads the page that the URL selects with `seq`, `time` or `before`; by default, the latest.
 * @param {StreamRef} ref
 * @param {URLSearchParams} query
 * @param {Limits} limits
 * @param {AbortSignal} signal
 */
export async function readPage(ref, query, limits, signal) {
  const [seq, timestamp, before] = ["seq", "time", "before"].map((name) => {
    const text = query.get(name);
    return text === null ? undefined : parseU64(text, `"${name}" in the address`);
  });
  const tail = await tailOf(ref, signal);
  const start =
    timestamp === undefined ? seq : ((await read(ref, { timestamp, count: 1 }, signal)).records[0]?.seq ?? tail);
  const page =
    start === undefined
      ? await backward(ref, min(before ?? tail, tail), limits, signal)
      : await forward(ref, start, tail, limits, signal);
  return { ...page, tail };
}

/**
 * Reads the records before a page in which its first character begins, or its first line of JSON. Usually there are none.
 * @param {StreamRef} ref
 * @param {StreamRecord | undefined} first
 * @param {boolean} json
 * @param {AbortSignal} signal
 */
export async function readLead(ref, first, json, signal) {
  const startsCharacter = (/** @type {number} */ byte) => byte >> 6 !== 0b10;
  const starts = (/** @type {string} */ body) =>
    json ? /^(data: |event: |\{"|\[[{"])/.test(atob(body.slice(0, 12))) : headOf(body, 1).some(startsCharacter);
  /** @type {StreamRecord[]} */
  const lead = [];
  let record = first;
  while (record && lead.length < LEAD_RECORDS && !starts(record.body)) {
    record = await recordBefore(ref, record.seq, signal);
    if (record) lead.unshift(record);
  }
  return lead;
}
