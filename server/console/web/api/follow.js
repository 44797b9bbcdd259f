/** @import { Batch, StreamRecord, StreamRef } from "./types.js" */
import { describeStream } from "./describe.js";
import { ApiError, errorFrom, hasCode } from "./errors.js";
import { segment, send } from "./http.js";
import { parseBatch, recordBefore, recordHeaders } from "./records.js";
import { refused, token } from "./session.js";
import { backOff } from "./sleep.js";
import { EventParser } from "./sse.js";

/**
 * Where to continue, and how to recognize the stream. `last` is the record before `next`, unless that is gone.
 * @typedef {{ next: bigint, last: StreamRecord | undefined, createdAt: string | undefined }} Cursor
 */

/** Nodes send a heartbeat at least every 15 seconds. */
const SILENCE_MS = 25_000;

export const recreated = () =>
  new ApiError(
    "stream_recreated",
    "The records read so far belong to an earlier stream of this name, or were lost in a restore.",
  );
const broken = () => new ApiError("network", "The connection was lost.");

/** @param {StreamRecord} record */
const fingerprint = ({ timestamp, headers, body }) => `${timestamp} ${headers} ${body}`;

/** @param {StreamRef} ref @param {Cursor} cursor @param {AbortSignal} signal */
export async function checkSameStream(ref, { next, last, createdAt }, signal) {
  const { info } = await describeStream(ref, signal);
  const isDated = info && createdAt;
  if (isDated && info.created_at !== createdAt) throw recreated();
  if (isDated && !last) return;
  // A token that cannot list sees no creation time, and a restore keeps it, so compare the last record too.
  const again = await recordBefore(ref, next, signal);
  if (again && (!last || fingerprint(again) !== fingerprint(last))) throw recreated();
}

/**
 * Reads one session until it fails or reaches the end of a closed stream, advancing the cursor.
 * @param {StreamRef} ref
 * @param {Cursor} cursor
 * @param {AbortSignal} stop
 * @param {(batch: Batch) => void} deliver
 */
async function session(ref, cursor, stop, deliver) {
  const connection = new AbortController();
  const signal = AbortSignal.any([stop, connection.signal]);
  const watch = () => setTimeout(() => connection.abort(), SILENCE_MS);
  let watchdog = watch();
  try {
    await checkSameStream(ref, cursor, signal);
    const headers = { ...recordHeaders(ref), accept: "text/event-stream" };
    const call = { headers, query: { seq_num: cursor.next }, signal, needs: "read" };
    const response = await send(`streams/${segment(ref.stream)}/records`, call);
    // The first check keeps the read from creating a stream. Only this one shows which stream the session has opened.
    await checkSameStream(ref, cursor, signal);
    if (response.status === 204) return;
    const reader = response.body?.getReader();
    const decoder = new TextDecoder();
    const parser = new EventParser();
    for (;;) {
      const chunk = await reader?.read().catch(() => null);
      if (!chunk || chunk.done || signal.aborted) throw broken();
      clearTimeout(watchdog);
      watchdog = watch();
      for (const { type, data } of parser.push(decoder.decode(chunk.value, { stream: true }))) {
        if (type === "error") throw errorFrom(500, data);
        if (data === "[DONE]") return;
        if (type !== "batch" && type !== "ping") continue;
        const batch = parseBatch(data, cursor.next);
        const last = batch.records.at(-1);
        if (last) Object.assign(cursor, { last, next: last.seq + 1n });
        deliver(batch);
      }
    }
  } finally {
    clearTimeout(watchdog);
    connection.abort();
  }
}

/**
 * Delivers every record from the cursor on exactly once, reconnecting as needed. Resolves when the signal aborts or
 * at the end of a closed stream, and rejects on a permanent error.
 * @param {StreamRef} ref
 * @param {Cursor} cursor
 * @param {AbortSignal} signal
 * @param {{ batch(batch: Batch): void, retry(error: ApiError): void }} on
 */
export async function follow(ref, cursor, signal, on) {
  let failures = 0;
  while (!signal.aborted) {
    try {
      return await session(ref, cursor, signal, (batch) => {
        failures = 0;
        on.batch(batch);
      });
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && error.code === "authn") refused(token(), error);
      // The tail of a stream never moves back.
      if (hasCode(error, "beyond_tail")) throw recreated();
      if (!(error instanceof ApiError && error.temporary)) throw error;
      on.retry(error);
      await backOff(failures++, error, signal);
    }
  }
}
