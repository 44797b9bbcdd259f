/** @import { AppendInput, Batch, StreamRef, WireBatch, WirePosition } from "./types.js" */
import { ApiError, nullIfDenied } from "./errors.js";
import { segment, send, TIMEOUT_MS } from "./http.js";
import { parseJson } from "./json.js";
import { streamRequest } from "./resources.js";
import { keyOf } from "./session.js";

/** @param {StreamRef} ref */
export function recordHeaders(ref) {
  return { "s2-basin": ref.basin, "s2-format": "base64", "s2-encryption-key": keyOf(ref) };
}

/**
 * @param {WireBatch} wire
 * @param {bigint} [from] The sequence number that was requested.
 * @returns {Batch}
 */
function toBatch(wire, from) {
  let next = from;
  const records = (wire.records ?? []).map(({ seq_num, timestamp, headers = [], body = "" }) => {
    const seq = BigInt(seq_num);
    const afterGap = seq > (next ?? seq);
    next = seq + 1n;
    return { seq, timestamp: BigInt(timestamp), headers, body, afterGap };
  });
  return { records, tail: wire.tail ? BigInt(wire.tail.seq_num) : null };
}

/** Parses the data of a `batch` or `ping` event. @param {string} data @param {bigint} from */
export function parseBatch(data, from) {
  return toBatch(parseJson(data), from);
}

/**
 * Reads one batch, which is empty at or beyond the tail.
 * @param {StreamRef} ref
 * @param {{ seq_num?: bigint, timestamp?: bigint, tail_offset?: number, count: number | bigint }} query
 * @param {AbortSignal} signal
 * @returns {Promise<Batch>}
 */
export async function read(ref, query, signal) {
  try {
    const call = { headers: recordHeaders(ref), query, signal, needs: "read" };
    return toBatch(await streamRequest(ref, "/records", call), query.seq_num);
  } catch (error) {
    if (error instanceof ApiError && error.tail !== null) return { records: [], tail: error.tail };
    throw error;
  }
}

/** The record just before `next`, if it is stored. @param {StreamRef} ref @param {bigint} next @param {AbortSignal} signal */
export async function recordBefore(ref, next, signal) {
  if (next === 0n) return undefined;
  return (await read(ref, { seq_num: next - 1n, count: 1 }, signal)).records.find(({ seq }) => seq < next);
}

/** The next sequence number. Either `check-tail` or `read` suffices. @param {StreamRef} ref @param {AbortSignal} signal */
export async function tailOf(ref, signal) {
  /** @type {Promise<{ tail: WirePosition }>} */
  const checking = streamRequest(ref, "/records/tail", { signal, needs: "check-tail" });
  const checked = await checking.catch(nullIfDenied);
  if (checked) return BigInt(checked.tail.seq_num);
  const { records, tail } = await read(ref, { tail_offset: 0, count: 1 }, signal);
  return tail ?? records[0]?.seq ?? 0n;
}

/**
 * The content type and whether the stream is closed, from an empty Durable Streams read, for a token that cannot list
 * them. That protocol reports no type as `application/octet-stream`. A failure is left for the read of the records.
 * @param {StreamRef} ref
 * @param {AbortSignal} leave
 */
export async function peek(ref, leave) {
  const signal = AbortSignal.any([leave, AbortSignal.timeout(TIMEOUT_MS)]);
  const call = { headers: { "s2-encryption-key": keyOf(ref) }, query: { offset: "now" }, signal, needs: "read" };
  const response = await send(`../b/${segment(ref.basin)}/v1/stream/${segment(ref.stream)}`, call).catch(() => null);
  const type = response?.headers.get("content-type");
  const closed = response?.headers.get("stream-closed") === "true";
  return { type: type && type !== "application/octet-stream" ? type : undefined, closed };
}

/**
 * Appends without retrying, and returns the first sequence number.
 * @param {StreamRef} ref
 * @param {AppendInput} body
 */
export async function append(ref, body, needs = "append") {
  /** @type {{ start: WirePosition }} */
  const ack = await streamRequest(ref, "/records", {
    method: "POST",
    effect: "append",
    headers: recordHeaders(ref),
    body,
    needs,
  });
  return BigInt(ack.start.seq_num);
}
