// The current state of a stream or a basin, as far as the token may know it. `info` and `config` are missing where it
// may not. Nothing here creates a stream or reads records.
/** @import { ListQuery, Resource, StreamRef } from "./types.js" */
import { ApiError, hasCode, nullIfDenied } from "./errors.js";
import { request, segment } from "./http.js";
import { basinConfig, listBasins, listStreams, streamConfig, streamRequest } from "./resources.js";

/** The codes which say that no action on a stream or a basin can succeed now. */
export const UNUSABLE = [
  "stream_not_found",
  "stream_deletion_pending",
  "stream_recreated",
  "basin_not_found",
  "basin_deletion_pending",
];

/**
 * The stream's entry in the list. Fails if the stream is missing or being deleted.
 * @param {StreamRef} ref
 * @param {AbortSignal} signal
 * @param {Pick<ListQuery, "summary">} [extra]
 */
export async function findStream(ref, signal, extra) {
  const page = await listStreams(ref.basin, { prefix: ref.stream, limit: 1, ...extra }, signal).catch(nullIfDenied);
  const info = page?.items.find((item) => item.name === ref.stream);
  if (info?.deleted_at) throw new ApiError("stream_deletion_pending", "The stream is being deleted.");
  if (page && !info) {
    throw new ApiError("stream_not_found", "The stream does not exist, or is outside this token's scope.");
  }
  return info;
}

/** @typedef {{ kind: "stream" | "watch" | "queue", readRefusal?: unknown }} Kind */

/**
 * Asks for the streams that this one covers, which needs only `read`.
 * @param {StreamRef} ref
 * @param {AbortSignal} signal
 * @returns {Promise<Kind>}
 */
async function unlistedKind(ref, signal) {
  try {
    /** @type {object} */
    const page = await streamRequest(ref, "/watched", { query: { limit: 1 }, signal, needs: "read" });
    return { kind: "counts" in page ? "queue" : "watch" };
  } catch (error) {
    if (hasCode(error, "permission_denied")) return { kind: "stream", readRefusal: error };
    // A node from before watches answers `bad_path`.
    if (hasCode(error, "invalid", "bad_path")) return { kind: "stream" };
    throw error;
  }
}

/** @param {Resource} info @returns {Kind} */
const listedKind = ({ queue, watch }) => ({ kind: queue ? "queue" : watch ? "watch" : "stream" });

/**
 * Fails if the stream is known to be missing: call it before a read, which could create the stream.
 * @param {StreamRef} ref
 * @param {AbortSignal} signal
 * @param {Pick<ListQuery, "summary">} [extra]
 */
export async function describeStream(ref, signal, extra) {
  const [info, config] = await Promise.all([
    findStream(ref, signal, extra),
    streamConfig(ref, signal).catch(nullIfDenied),
  ]);
  return { info, config, ...(info ? listedKind(info) : await unlistedKind(ref, signal)) };
}

/** The basin's entry in the list. Fails if the basin is being deleted. @param {string} basin @param {AbortSignal} signal */
async function findBasin(basin, signal) {
  const page = await listBasins({ prefix: basin, limit: 1 }, signal).catch((error) =>
    // Only the home location has the list, and a basin can be used without it.
    hasCode(error, "unavailable", "hot_server") ? null : nullIfDenied(error),
  );
  const info = page?.items.find((item) => item.name === basin);
  if (info?.deleted_at) throw new ApiError("basin_deletion_pending", "The basin is being deleted.");
  return info;
}

/** Fails if the basin is known to be missing or being deleted. @param {string} basin @param {AbortSignal} signal */
export async function describeBasin(basin, signal) {
  const [info, config] = await Promise.all([findBasin(basin, signal), basinConfig(basin, signal).catch(nullIfDenied)]);
  return { info, config };
}

/** Whether only `millrace copy` can create streams in the basin now. @param {string} basin @param {AbortSignal} signal */
export async function isImporting(basin, signal) {
  /** @type {Promise<{ importing: boolean }>} */
  const state = request(`basins/${segment(basin)}/import`, { signal, needs: "get-basin-config" });
  return Boolean((await state.catch(nullIfDenied))?.importing);
}
