/** @import { QueuedStream, QueuePage, StreamRef } from "./types.js" */
import { streamRequest } from "./resources.js";

const SEEK_STREAMS_MAX = 256;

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
 * Retries the streams, or skips the records that they had when they were listed. Returns how many have changed.
 * @param {StreamRef} ref
 * @param {QueuedStream[]} streams
 * @param {boolean} skip
 */
export async function seek(ref, streams, skip) {
  const body = { streams: streams.map(({ stream, tail }) => ({ stream, next: skip ? BigInt(tail) : undefined })) };
  /** @type {{ refused: unknown[] }} */
  const { refused } = await streamRequest(ref, "/seek", { method: "POST", body, needs: "read, reconfigure-stream" });
  return streams.length - refused.length;
}

/** Like `seek`, for all parked streams. @param {StreamRef} ref @param {boolean} skip */
export async function seekParked(ref, skip) {
  let changed = 0;
  for (let /** @type {string | null} */ after = ""; after !== null; ) {
    const page = await listQueued(ref, { state: "parked", start_after: after, limit: SEEK_STREAMS_MAX });
    changed += await seek(ref, page.streams, skip);
    after = page.next_start_after;
  }
  return changed;
}
