/** @import { Cursor } from "../api/follow.js" */
/** @import { StreamRef } from "../api/types.js" */
/** @import { Limits } from "./buffer.js" */
import { follow } from "../api/follow.js";
import { plural } from "../text/format.js";
import { RecordBuffer } from "./buffer.js";

/** @typedef {{ state: "Connecting" | "Live" | "Catching up" | "Reconnecting", note: string, tail: bigint }} Progress */

const PAINT_MS = 125;
const RATE_MS = 2000;

/**
 * Follows a stream, and hands over what has arrived a few times a second while the tab is visible. Nothing is handed
 * over once the signal has aborted, so a pause freezes exactly what is on the screen.
 * @param {StreamRef} ref
 * @param {Cursor} cursor
 * @param {Limits} limits
 * @param {AbortSignal} signal
 * @param {(fresh: RecordBuffer, progress: Progress) => void} paint
 */
export async function liveTail(ref, cursor, limits, signal, paint) {
  let fresh = new RecordBuffer(limits);
  /** @type {Progress["state"]} */
  let state = "Connecting";
  let problem = "";
  let tail = cursor.next;
  let atTail = Number.NEGATIVE_INFINITY;
  let sample = { since: performance.now(), records: 0, rate: 0 };

  function flush() {
    if (signal.aborted) return;
    const now = performance.now();
    if (now - sample.since >= RATE_MS)
      sample = { since: now, records: 0, rate: Math.round((sample.records * 1000) / (now - sample.since)) };
    paint(fresh, { state, tail, note: problem || (sample.rate > 0 ? `${plural(sample.rate, "record")}/s` : "") });
    fresh = new RecordBuffer(limits);
  }

  const timer = setInterval(() => document.hidden || flush(), PAINT_MS);
  try {
    flush();
    await follow(ref, cursor, signal, {
      batch(batch) {
        fresh.push(batch.records);
        sample.records += batch.records.length;
        tail = batch.tail ?? cursor.next;
        if (batch.tail !== null) atTail = performance.now();
        state = performance.now() - atTail < RATE_MS ? "Live" : "Catching up";
        problem = "";
      },
      retry(error) {
        state = "Reconnecting";
        problem = error.message;
      },
    });
  } finally {
    clearInterval(timer);
    flush();
  }
}
