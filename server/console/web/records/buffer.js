/** @import { StreamRecord } from "../api/types.js" */

export const MAX_RECORDS = 1000;
export const MAX_BYTES = 8 << 20;

/** Roughly the memory that a record takes. @param {StreamRecord} record */
export function weight({ headers, body }) {
  return headers.reduce((sum, [name, value]) => sum + name.length + value.length + 64, body.length);
}

/** The newest records, bounded in number and bytes. The very newest is always kept. */
export class RecordBuffer {
  /** @type {StreamRecord[]} */
  records = [];
  overflowed = false;
  #bytes = 0;

  /** @param {StreamRecord[]} records */
  push(records) {
    for (const record of records) {
      this.records.push(record);
      this.#bytes += weight(record);
    }
    let drop = 0;
    for (const record of this.records) {
      const left = this.records.length - drop;
      if (left === 1 || (left <= MAX_RECORDS && this.#bytes <= MAX_BYTES)) break;
      this.#bytes -= weight(record);
      drop++;
    }
    this.records.splice(0, drop);
    this.overflowed ||= drop > 0;
  }
}
