/** @import { StreamRecord } from "../api/types.js" */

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

/** The newest records, bounded in number and bytes. The very newest is always kept. */
export class RecordBuffer {
  /** @type {StreamRecord[]} */
  records = [];
  overflowed = false;
  /** @type {StreamRecord[]} The few records before `records`, in which their first character may begin. */
  lead = [];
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
}
