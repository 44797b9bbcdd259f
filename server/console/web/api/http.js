/** @import { Target } from "./permissions.js" */
import { ApiError, errorFrom } from "./errors.js";
import { parseJson, writeJson } from "./json.js";
import { noteRefusal } from "./permissions.js";
import { refused, token } from "./session.js";

/**
 * @typedef {object} Call
 * @property {string} needs The permission to name after a 403.
 * @property {Target} [target] The basin or stream for which to remember a 403.
 * @property {string} [method]
 * @property {ApiError["effect"]} [effect]
 * @property {Record<string, string | number | bigint | undefined>} [query]
 * @property {Record<string, string | undefined>} [headers]
 * @property {unknown} [body]
 * @property {number} [timeoutMs]
 * @property {AbortSignal | undefined} [signal]
 * @property {string | null} [candidate] A token to try instead of the session's.
 */

export const TIMEOUT_MS = 45_000;
/** @type {number | undefined} */
let clockOffsetMs;

/** The node's time, to about a second. The browser's clock may be wrong. */
export function serverNow() {
  return Date.now() + (clockOffsetMs ?? 0);
}

/** A request that any valid token may make, and that involves no other cluster. @param {Omit<Call, "needs">} call */
export const ping = (call) => request("import", { ...call, needs: "" });

/** Learns the node's time, unless a response has already told it. @param {AbortSignal} [signal] */
export async function syncClock(signal) {
  if (clockOffsetMs === undefined) await ping({ signal });
}

/** The node's URL, with any path prefix and no trailing slash. */
export function endpoint() {
  return new URL("..", location.href).href.slice(0, -1);
}

/** Encodes a name for a path. @param {string} name */
export function segment(name) {
  // The browser would resolve these to another route.
  if (/^\.{0,2}$/.test(name)) throw new ApiError("invalid", `"${name}" is not a valid name.`);
  return encodeURIComponent(name);
}

/** @param {unknown} cause @param {Call} call */
function failure(cause, call) {
  const error = cause instanceof ApiError ? cause : new ApiError("network", "No complete response came from the node.");
  error.needs = call.needs;
  error.effect = call.effect ?? (call.method ? "change" : "read");
  if (error.code === "permission_denied" && call.target) noteRefusal(call.target, error);
  return error;
}

/** @param {Call} call @param {string | null} secret */
function headersOf(call, secret) {
  const headers = new Headers();
  for (const [name, value] of Object.entries(call.headers ?? {})) {
    if (value === undefined) continue;
    if (/[^!-~]/.test(value)) throw new ApiError("invalid", `The value for ${name} has invalid characters.`);
    headers.set(name, value);
  }
  if (secret) headers.set("authorization", `Bearer ${secret}`);
  if (call.body !== undefined) headers.set("content-type", "application/json");
  return headers;
}

/** Sends a request once, and returns the response if it succeeded. @param {string} path @param {Call} call */
export async function send(path, call) {
  const secret = call.candidate === undefined ? token() : call.candidate;
  const url = new URL(`../v1/${path}`, location.href);
  for (const [name, value] of Object.entries(call.query ?? {})) {
    if (value !== undefined && value !== "") url.searchParams.set(name, String(value));
  }
  try {
    const response = await fetch(url, {
      method: call.method ?? "GET",
      headers: headersOf(call, secret),
      body: call.body === undefined ? null : writeJson(call.body),
      signal: call.signal ?? null,
      cache: "no-store",
    });
    const date = Date.parse(response.headers.get("date") ?? "");
    if (date) clockOffsetMs = date - Date.now();
    if (response.ok) return response;
    const error = errorFrom(response.status, await response.text());
    error.retryAfterMs =
      Number(response.headers.get("retry-after-ms")) || Number(response.headers.get("retry-after")) * 1000 || 0;
    if (error.code === "authn" && call.candidate === undefined) refused(secret, error);
    throw error;
  } catch (cause) {
    throw failure(cause, call);
  }
}

/**
 * Sends a request once and parses the response. An empty body gives null for a deletion, and otherwise was cut off.
 * @template T
 * @param {string} path
 * @param {Call} call
 * @returns {Promise<T>}
 */
export async function request(path, call) {
  const timeout = AbortSignal.timeout(call.timeoutMs ?? TIMEOUT_MS);
  const response = await send(path, {
    ...call,
    signal: call.signal ? AbortSignal.any([call.signal, timeout]) : timeout,
  });
  try {
    return parseJson((await response.text()) || (call.method === "DELETE" ? "null" : ""));
  } catch (cause) {
    throw failure(cause, call);
  }
}
