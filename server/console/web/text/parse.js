import { fromBase64 } from "./bytes.js";
import { DURATION_UNITS } from "./format.js";

/** What the user typed cannot be used. Nothing was sent. */
export class InputError extends Error {}

const U64_MAX = 2n ** 64n - 1n;

/** @param {string} text @param {string} label */
export function parseU64(text, label) {
  const digits = /^(\d+|\d{1,3}(,\d{3})+)$/.test(text.trim()) && text.replaceAll(",", "");
  if (!digits) throw new InputError(`${label} must be a whole number, 0 or more.`);
  if (BigInt(digits) > U64_MAX) throw new InputError(`${label} must be at most ${U64_MAX}.`);
  return BigInt(digits);
}

/** Returns seconds. @param {string} text @param {string} label */
export function parseDuration(text, label) {
  const [, amount = "0", name] = /^(\d+) *([dhms])$/.exec(text.trim()) ?? [];
  const seconds = BigInt(amount) * (DURATION_UNITS.find(([unit]) => unit === name)?.[1] ?? 0n);
  if (seconds === 0n || seconds > U64_MAX) throw new InputError(`${label} must be a duration such as 30m, 12h or 7d.`);
  return seconds;
}

/**
 * Reads a date (local, unless it names a zone), a duration before now, or a bare timestamp.
 * @param {string} input
 * @param {number} now
 */
export function parseTime(input, now) {
  const text = input.trim();
  if (/^\d+$/.test(text)) return parseU64(text, "The timestamp");
  const [, day, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?:[ T](.+))?$/.exec(text) ?? [];
  let ms = Number.NaN;
  if (/^\d+ *[dhms]$/.test(text)) ms = now - Number(parseDuration(text, "The time")) * 1000;
  // Date.parse alone would turn February 30 into March.
  else if (day && new Date(day).toJSON()?.startsWith(day)) ms = Date.parse(`${day}T${time}`);
  if (Number.isNaN(ms)) throw new InputError("Enter a time such as 2026-05-04 09:30, 15m (ago) or a timestamp.");
  return BigInt(Math.max(ms, 0));
}

/** @param {string} text @param {string} label */
export function parseHex(text, label) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits)) throw new InputError(`${label} must be pairs of hex digits.`);
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** @param {string} text @param {string} label */
export function parseBase64(text, label) {
  try {
    return fromBase64(text);
  } catch {
    throw new InputError(`${label} is not valid base64.`);
  }
}
