/** @import { BasinConfig, ListQuery, Page, Resource, StreamConfig, StreamRef, TokenInfo } from "./types.js" */
/** @import { Call } from "./http.js" */
import { ApiError, hasCode, nullIfDenied } from "./errors.js";
import { ping, request, segment } from "./http.js";
import { noteGranted } from "./permissions.js";

/**
 * @template T
 * @param {"basins" | "streams" | "access-tokens"} kind
 * @param {Omit<Call, "needs">} call
 * @returns {Promise<Page<T>>}
 */
async function list(kind, call) {
  /** @type {Record<string, T[]> & { has_more: boolean }} */
  const page = await request(kind, { ...call, needs: `list-${kind}` });
  return { items: page[kind.replace("-", "_")] ?? [], more: page.has_more };
}

/**
 * @template T
 * @param {StreamRef} ref
 * @param {string} suffix
 * @param {Call} call
 * @returns {Promise<T>}
 */
export async function streamRequest(ref, suffix, call) {
  const headers = { ...call.headers, "s2-basin": ref.basin };
  return await request(`streams/${segment(ref.stream)}${suffix}`, { ...call, headers, target: ref });
}

/**
 * Asks which operations the token allows. After a failure, the page offers every action until it is refused.
 * @param {import("./permissions.js").Target} target
 * @param {AbortSignal} signal
 */
export async function loadPermissions(target, signal) {
  /** @type {Promise<{ operations: string[] }>} */
  const asking = request("permissions", { query: target, signal, timeoutMs: 5000, needs: "" });
  const answer = await asking.catch(() => null);
  if (answer) noteGranted(target, answer.operations);
}

/** Fails with `authn` unless the node accepts this token. @param {string | null} candidate */
export async function probe(candidate) {
  try {
    await ping({ candidate });
  } catch (error) {
    if (!hasCode(error, "unavailable")) throw error;
    // A member that was removed, or is past its home-grace, still reports its own health.
    await request("cell", { candidate, needs: "account-metrics" }).catch(nullIfDenied);
  }
}

/** @type {(signal: AbortSignal) => Promise<{ name: string }[]>} */
export const listLocations = (signal) => request("locations", { signal, needs: "list-locations" });

/** @type {(signal: AbortSignal) => Promise<{ name: string }>} */
export const defaultLocation = (signal) => request("locations/default", { signal, needs: "get-default-location" });

/** @type {(query: ListQuery, signal: AbortSignal) => Promise<Page<Resource>>} */
export const listBasins = (query, signal) => list("basins", { query, signal });

/** @type {(basin: string, config: object, location?: string) => Promise<unknown>} */
export const createBasin = (basin, config, location) =>
  request("basins", { method: "POST", body: { basin, config, location }, needs: "create-basin" });

/** @type {(basin: string, signal: AbortSignal) => Promise<BasinConfig>} */
export const basinConfig = (basin, signal) =>
  request(`basins/${segment(basin)}`, { signal, needs: "get-basin-config" });

/** @type {(basin: string, changes: object) => Promise<BasinConfig>} */
export const configureBasin = (basin, body) =>
  request(`basins/${segment(basin)}`, { method: "PATCH", body, target: { basin }, needs: "reconfigure-basin" });

/** @type {(basin: string) => Promise<unknown>} */
export const deleteBasin = (basin) =>
  request(`basins/${segment(basin)}`, { method: "DELETE", target: { basin }, needs: "delete-basin" });

/** @type {(basin: string, query: ListQuery, signal: AbortSignal) => Promise<Page<Resource>>} */
export const listStreams = (basin, query, signal) => list("streams", { headers: { "s2-basin": basin }, query, signal });

/** @param {StreamRef} ref @param {object} config @param {Pick<Resource, "watch" | "queue">} kind */
export async function createStream({ basin, stream }, config, { watch, queue }) {
  /** @type {Resource} */
  const created = await request("streams", {
    method: "POST",
    headers: { "s2-basin": basin },
    body: { stream, config, watch, queue },
    needs: watch || queue ? "create-stream, list-streams, check-tail" : "create-stream",
  });
  if ((watch && !created.watch) || (queue && !created.queue)) {
    const kinds = watch ? "watches" : "queues";
    throw new ApiError("not_implemented", `The node does not support ${kinds} and created a plain stream. Delete it.`);
  }
}

/** @type {(ref: StreamRef, signal?: AbortSignal) => Promise<StreamConfig>} */
export const streamConfig = (ref, signal) => streamRequest(ref, "", { signal, needs: "get-stream-config" });

/** @type {(ref: StreamRef, changes: object) => Promise<StreamConfig>} */
export const configureStream = (ref, body) =>
  streamRequest(ref, "", { method: "PATCH", body, needs: "reconfigure-stream" });

/** @type {(ref: StreamRef) => Promise<unknown>} */
export const deleteStream = (ref) => streamRequest(ref, "", { method: "DELETE", needs: "delete-stream" });

/** @type {(ref: StreamRef, seconds: bigint) => Promise<{ path: string, expires_at: string }>} */
export const createReadLink = (ref, seconds) =>
  streamRequest(ref, "/read-links", {
    method: "POST",
    effect: "read",
    body: { expires_in_secs: seconds },
    needs: "read",
  });

/** @type {(query: ListQuery, signal: AbortSignal) => Promise<Page<TokenInfo>>} */
export const listTokens = (query, signal) => list("access-tokens", { query, signal });

/** @type {(token: TokenInfo) => Promise<{ access_token: string }>} */
export const issueToken = (body) => request("access-tokens", { method: "POST", body, needs: "issue-access-token" });

/** @type {(id: string, cascade: boolean) => Promise<{ revoked: number } | null>} */
export const revokeToken = (id, cascade) =>
  request(`access-tokens/${segment(id)}`, {
    method: "DELETE",
    query: cascade ? { cascade: "true" } : {},
    needs: "revoke-access-token",
  });
