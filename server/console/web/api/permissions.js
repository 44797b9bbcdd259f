// The permissions that the token is known to lack, from the node's list of its operations and from refusals.
/** @import { ApiError } from "./errors.js" */
import { token } from "./session.js";

/** @typedef {{ basin?: string | undefined, stream?: string | undefined }} Target */

/** @type {Map<string, Set<string>>} The `needs` of refused requests, by token and target. */
const refusals = new Map();
/** @type {Map<string, string[]>} The allowed operations, by token and target. */
const granted = new Map();
/** Fires `change` after each refusal. */
export const permissions = new EventTarget();

/** @param {Target} target */
const keyOf = ({ basin, stream }) => JSON.stringify([token(), basin, stream]);

/** @param {Target} target @param {ApiError} error A `permission_denied`. */
export function noteRefusal(target, error) {
  refusals.set(keyOf(target), new Set(refusals.get(keyOf(target))).add(error.needs));
  permissions.dispatchEvent(new Event("change"));
}

/** @param {Target} target @param {string[]} operations */
export function noteGranted(target, operations) {
  granted.set(keyOf(target), operations);
}

/** @param {Target} target @param {string} needs */
export function isDenied(target, needs) {
  const wanted = needs.split(", ");
  const allowed = granted.get(keyOf(target));
  if (allowed && !wanted.every((name) => allowed.includes(name))) return true;
  const refused = [...(refusals.get(keyOf(target)) ?? [])];
  return refused.some((each) => each.split(", ").every((name) => wanted.includes(name)));
}
