/** @import { StreamRecord } from "../api/types.js" */
import { trimPoint } from "./content.js";

export const MAX_RECORDS = 1000;
export const MAX_BYTES = 8 << 20;

/** @typedef {{ page: bigint, records: number, bytes: number }} Limits Records per page and in memory, and their weight. */

/** @type {Limits} */
export const ROW_LIMITS = { page: 100n, records: MAX_RECORDS, bytes: MAX_BYTES };
/** @type {Limits} A record of model output is about a word. Bodies are drawn whole, so fewer bytes are kept. */
export const TEXT_LIMITS = { page: 10_000n, records: 10_000, bytes: 512 << 10 };
/** @type {Limits} Only one field is drawn, and the JSON around a word can take a kilobyte. */
export const FIELD_LIMITS = { ...TEXT_LIMITS, bytes: 4 << 20 };
/** A UTF-8 character can begin this many records before the one in which it ends. */
export const LEAD_RECORDS = 3;

/** Roughly the memory that a record takes. @param {StreamRecord} record */
export function weight({ headers, body }) {
  return headers.reduce((sum, [name, value]) => sum + name.length + value.length + 64, body.length);
}

/**
 * The newest records, bounded in number and bytes. The very newest is kept whatever its size. Records that a later
 * trim command or gap shows to be removed are dropped, so those that remain are consecutive.
 */
export class RecordBuffer {
  /** @type {StreamRecord[]} */
  records = [];
  overflowed = false;
  /** @type {StreamRecord[]} The few records before `records`, in which their first character may begin. */
  lead = [];
  /** The records before this sequence number are known to be trimmed or expired. */
  head = 0n;
  #bytes = 0;
  #limits;

  constructor(limits = ROW_LIMITS) {
    this.#limits = limits;
  }

  /** @param {StreamRecord[]} records */
  push(records) {
    for (const record of records) {
      this.records.push(record);
      this.#bytes += weight(record);
      if (record.afterGap || record.seq === this.head) this.trim(record.seq);
      const point = trimPoint(record);
      // A trim never removes records that are appended after it.
      if (point !== null) this.trim(point > record.seq ? record.seq + 1n : point);
    }
    let drop = 0;
    for (const record of this.records) {
      const left = this.records.length - drop;
      if (left === 1 || (left <= this.#limits.records && this.#bytes <= this.#limits.bytes)) break;
      this.#bytes -= weight(record);
      drop++;
    }
    this.lead = this.lead.concat(this.records.splice(0, drop)).slice(-LEAD_RECORDS);
    this.overflowed ||= drop > 0;
  }

  /** Drops the records before `head`. The record at `head` is replaced by a copy that marks the gap. @param {bigint} head */
  trim(head) {
    if (head === 0n || head < this.head) return;
    this.head = head;
    this.lead = this.lead.filter(({ seq }) => seq >= head);
    const kept = this.records.findIndex(({ seq }) => seq >= head);
    for (const record of this.records.splice(0, kept < 0 ? Infinity : kept)) this.#bytes -= weight(record);
    const [first] = this.records;
    if (first?.seq === head && !first.afterGap) this.records[0] = { ...first, afterGap: true };
  }
}
