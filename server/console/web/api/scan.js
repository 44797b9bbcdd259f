/** @import { StreamRecord, StreamRef } from "./types.js" */

import { describeStream } from "./describe.js";
import { ApiError } from "./errors.js";
import { checkSameStream, recreated } from "./follow.js";
import { read, tailOf } from "./records.js";
import { backOff } from "./sleep.js";

/** One pass from a stream's first record to where its tail was at the start. It holds one batch at a time. */
export class Scan {
  #ref;
  #next = 0n;
  /** @type {bigint | undefined} */
  #end;
  /** @type {string | undefined} */
  #createdAt;
  /** @type {StreamRecord | undefined} */
  #first;
  visited = 0;
  /** Records that were trimmed or expired after the first was read, and before their turn. */
  missed = 0n;
  done = false;

  /** @param {StreamRef} ref */
  constructor(ref) {
    this.#ref = ref;
  }

  /** The number of records to visit, or 0 before the first. */
  get total() {
    return this.#first && this.#end ? Number(this.#end - this.#first.seq) : 0;
  }

  /**
   * Visits each record once, and retries after temporary errors. However a run ends, the next continues from there.
   * @param {AbortSignal} signal
   * @param {(record: StreamRecord) => boolean} visit Returns false to stop, and leave this record for the next run.
   * @param {(retrying?: ApiError) => void} progress
   */
  async run(signal, visit, progress) {
    for (let failures = 0; ; failures++) {
      try {
        this.#end ??= await this.#start(signal);
        await this.#check(signal);
        while (this.#next < this.#end && (await this.#step(this.#end, signal, visit))) {
          failures = 0;
          progress();
        }
        await this.#check(signal);
        signal.throwIfAborted();
        this.done = this.#next === this.#end;
        return;
      } catch (error) {
        signal.throwIfAborted();
        if (!(error instanceof ApiError && error.temporary)) throw error;
        progress(error);
        await backOff(failures, error, signal);
      }
    }
  }

  /** @param {AbortSignal} signal */
  async #start(signal) {
    this.#createdAt = (await describeStream(this.#ref, signal)).info?.created_at;
    return await tailOf(this.#ref, signal);
  }

  /** @param {AbortSignal} signal */
  async #check(signal) {
    const last = this.#first;
    if (last) await checkSameStream(this.#ref, { next: last.seq + 1n, last, createdAt: this.#createdAt }, signal);
  }

  /** @param {bigint} end @param {AbortSignal} signal @param {(record: StreamRecord) => boolean} visit */
  async #step(end, signal, visit) {
    const batch = await read(this.#ref, { seq_num: this.#next, count: 1000 }, signal);
    signal.throwIfAborted();
    if (batch.tail !== null && batch.tail < end) throw recreated();
    const records = batch.records.filter(({ seq }) => seq < end);
    if (records.length === 0) this.#skipTo(end);
    for (const record of records) {
      this.#skipTo(record.seq);
      this.#first ??= record;
      if (!visit(record)) return false;
      this.visited++;
      this.#next++;
    }
    return true;
  }

  /** @param {bigint} seq */
  #skipTo(seq) {
    if (this.#first) this.missed += seq - this.#next;
    this.#next = seq;
  }
}
