/** @import { QueuedStream, QueuePage, StreamRef } from "./types.js" */
import { ApiError, hasCode } from "./errors.js";
import { streamRequest } from "./resources.js";
import { backOff } from "./sleep.js";

/** @typedef {"retry" | "end lease" | "skip one" | "skip all"} Seek */

export const SEEK_NEEDS = "read, reconfigure-stream";
const SEEK_STREAMS_MAX = 256;
const RATE_RETRIES = 5;

/**
 * The next page that has streams, or the last one. A page of one state can be empty although more follow.
 * @param {StreamRef} ref
 * @param {{ state: string, start_after: string, limit: number }} query An empty state selects all streams.
 * @param {AbortSignal} [signal]
 */
export async function listQueued(ref, { state, start_after, limit }, signal) {
  for (;;) {
    const query = { state: state || undefined, start_after, limit };
    /** @type {QueuePage} */
    const page = await streamRequest(ref, "/watched", { query, signal, needs: "read" });
    if (page.streams.length > 0 || page.next_start_after === null) return page;
    start_after = page.next_start_after;
  }
}

/**
 * Returns how many streams the server has changed.
 * @param {StreamRef} ref
 * @param {{ streams: { stream: string, next?: bigint }[], expected?: { tag: string, next: bigint }, force?: boolean }} body
 */
async function seek(ref, body) {
  /** @type {{ refused: unknown[] }} */
  const { refused } = await streamRequest(ref, "/seek", { method: "POST", body, needs: SEEK_NEEDS });
  return body.streams.length - refused.length;
}

/** Changes nothing if the stream was replaced or its position has moved. @param {StreamRef} ref @param {QueuedStream} row @param {Seek} how */
async function seekIfUnchanged(ref, row, how) {
  const [next, tail] = [BigInt(row.next), BigInt(row.tail)];
  const force = how === "end lease" || undefined;
  const skipped = how === "skip one" && next < tail ? next + 1n : tail;
  const target = { stream: row.stream, next: force ? undefined : skipped };
  for (let failures = 0; ; failures++) {
    try {
      return await seek(ref, { streams: [target], expected: { tag: row.tag, next }, force });
    } catch (error) {
      if (hasCode(error, "position_changed")) return 0;
      // Each stream takes a request, so skipping many can exceed a rate limit.
      if (!(error instanceof ApiError && error.code === "rate_limited") || failures === RATE_RETRIES) throw error;
      await backOff(failures, error, new AbortController().signal);
    }
  }
}

/** Retries the streams, ends their leases, or skips records that they had when listed. @param {StreamRef} ref @param {QueuedStream[]} rows @param {Seek} how */
export async function seekRows(ref, rows, how) {
  let changed = 0;
  const streams = rows.map(({ stream }) => ({ stream }));
  if (how === "retry") changed = await seek(ref, { streams });
  else for (const row of rows) changed += await seekIfUnchanged(ref, row, how);
  return { changed, unchanged: rows.length - changed };
}

/** Like `seekRows`, for all parked streams. @param {StreamRef} ref @param {Seek} how */
export async function seekParked(ref, how) {
  const total = { changed: 0, unchanged: 0 };
  for (let /** @type {string | null} */ after = ""; after !== null; ) {
    const page = await listQueued(ref, { state: "parked", start_after: after, limit: SEEK_STREAMS_MAX });
    const { changed, unchanged } = await seekRows(ref, page.streams, how);
    total.changed += changed;
    total.unchanged += unchanged;
    after = page.next_start_after;
  }
  return total;
}
