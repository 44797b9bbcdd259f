/** @import { ApiError } from "./errors.js" */
/** @import { StreamRef } from "./types.js" */

/** @type {Map<string, string>} Encryption keys never leave memory. */
const keys = new Map();
/** @type {((refusal: ApiError | null) => void) | undefined} */
let listener;

// Clusters under different path prefixes of one origin must not receive each other's token.
const storageKey = () => `millrace-token:${new URL(".", location.href).pathname}`;

export function token() {
  return sessionStorage.getItem(storageKey());
}

/** @param {string} secret */
export function setToken(secret) {
  sessionStorage.setItem(storageKey(), secret);
}

/** Reloads, which also discards keys and drafts. */
export function signOut() {
  sessionStorage.removeItem(storageKey());
  location.reload();
}

/** @param {(refusal: ApiError | null) => void} callback Gets null if no token was in use. */
export function onRefused(callback) {
  listener = callback;
}

/** Reports a 401. A late one for an earlier token is ignored. @param {string | null} secret @param {ApiError} error */
export function refused(secret, error) {
  if (secret !== token()) return;
  sessionStorage.removeItem(storageKey());
  keys.clear();
  listener?.(secret === null ? null : error);
}

/** @param {StreamRef} ref */
export function keyOf(ref) {
  return keys.get(`${ref.basin}/${ref.stream}`);
}

/** @param {StreamRef} ref @param {string | null} key */
export function setKey(ref, key) {
  if (key) keys.set(`${ref.basin}/${ref.stream}`, key);
  else keys.delete(`${ref.basin}/${ref.stream}`);
}
