// The permissions that the token is known to lack. The API cannot be asked for them, so they come from its refusals.
// Trial requests would fill the audit log with denied writes that nobody attempted.
/** @import { ApiError } from "./errors.js" */
import { token } from "./session.js";

/** @typedef {{ basin: string, stream?: string }} Target */

/** @type {Map<string, Set<string>>} The `needs` of refused requests, by token and target. */
const refusals = new Map();
/** @type {Set<string>} */
const readOnlyBasins = new Set();
/** Fires `change` after each refusal. */
export const permissions = new EventTarget();

/** @param {Target} target */
const keyOf = ({ basin, stream }) => JSON.stringify([token(), basin, stream]);

/** @param {Target} target @param {ApiError} error A `permission_denied`. */
export function noteRefusal(target, error) {
  if (error.reason === "audit_read_only") readOnlyBasins.add(target.basin);
  else refusals.set(keyOf(target), new Set(refusals.get(keyOf(target))).add(error.needs));
  permissions.dispatchEvent(new Event("change"));
}

/** @param {Target} target @param {string} needs Either `read`, or permissions of which one is a write. */
export function isDenied(target, needs) {
  if (needs !== "read" && readOnlyBasins.has(target.basin)) return true;
  const wanted = needs.split(", ");
  const refused = [...(refusals.get(keyOf(target)) ?? [])];
  return refused.some((each) => each.split(", ").every((name) => wanted.includes(name)));
}
