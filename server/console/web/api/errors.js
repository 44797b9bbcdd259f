/** @import { ErrorBody } from "./types.js" */
import { parseJson } from "./json.js";

const TEMPORARY = [
  "hot_server",
  "server_draining",
  "rate_limited",
  "transaction_conflict",
  "unavailable",
  "network",
  "other",
  "storage",
  "request_timeout",
  "upstream_timeout",
  "client_hangup",
];

/** A failed request. Besides the API's codes there are `network`, `condition_failed` and `beyond_tail`. */
export class ApiError extends Error {
  /** The permission that the request needs. */
  needs = "";
  /** @type {"read" | "append" | "change"} */
  effect = "read";
  retryAfterMs = 0;
  /** Tells apart errors that share a code. Empty from a node of an older release, whose message is checked instead. */
  reason = "";
  /** @type {bigint | null} */
  tail = null;

  /** @param {string} code @param {string} message */
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  get temporary() {
    return TEMPORARY.includes(this.code);
  }

  get needsKey() {
    if (this.reason) return this.reason === "encryption_key";
    return this.code === "bad_header" && /encryption/.test(this.message);
  }

  get tokenExpired() {
    if (this.reason) return this.reason === "token_expired";
    return this.code === "authn" && this.message.includes("access token has expired");
  }

  /** Even a code that promises no effect may answer the browser's own resend of a request that was applied. */
  get maybeApplied() {
    return this.effect !== "read" && this.temporary;
  }
}

/** @param {unknown} error @param {string[]} codes */
export function hasCode(error, ...codes) {
  return error instanceof ApiError && codes.includes(error.code);
}

/** For `catch`, where a request is optional: turns a 403 into null. @param {unknown} error */
export function nullIfDenied(error) {
  if (hasCode(error, "permission_denied")) return null;
  throw error;
}

/** @param {number} status @param {string} text An error body, which may come from a proxy. */
export function errorFrom(status, text) {
  /** @type {ErrorBody} */
  let body;
  try {
    body = parseJson(text) ?? {};
  } catch {
    body = {};
  }
  // A position in the request's JSON means nothing to someone who filled in a form.
  const message = String(body.message ?? body.code).replace(/ at line \d+ column \d+$/, "");
  if (typeof body.code === "string")
    return Object.assign(new ApiError(body.code, message), { reason: body.reason ?? "" });
  if (body.seq_num_mismatch !== undefined) {
    return new ApiError("condition_failed", `The next sequence number is ${body.seq_num_mismatch}.`);
  }
  if (body.fencing_token_mismatch !== undefined) {
    return new ApiError("condition_failed", `The stream's fencing token is "${body.fencing_token_mismatch}".`);
  }
  if (body.tail) {
    const error = new ApiError("beyond_tail", "The position is beyond the end of the stream.");
    error.tail = BigInt(body.tail.seq_num);
    return error;
  }
  const temporary = status >= 500 || status === 408 || status === 429;
  return new ApiError(temporary ? "network" : `http_${status}`, `Unexpected response with HTTP status ${status}.`);
}
