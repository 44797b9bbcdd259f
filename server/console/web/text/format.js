const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const YEAR_10000 = 253_402_300_800_000;

/** @type {[string, bigint][]} */
export const DURATION_UNITS = [
  ["d", 86_400n],
  ["h", 3600n],
  ["m", 60n],
  ["s", 1n],
];

/** @param {number | bigint} value */
export const count = (value) => WHOLE.format(value);

/** @param {number} value */
export const compact = (value) => COMPACT.format(value);

/** @param {number | bigint} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Makes a sentence of a message from the node. @param {string} text */
export const sentence = (text) =>
  (/^[a-z]+[ ,]/.test(text) ? capitalize(text) : text) + (/[.?!]$/.test(text) ? "" : ".");

/** @param {number} value */
export function byteSize(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0))} ${units[power]}`;
}

/** An exact duration in the largest unit that divides it. @param {bigint} seconds */
export function duration(seconds) {
  const [name, unit] = DURATION_UNITS.find(([, size]) => seconds % size === 0n) ?? ["s", 1n];
  return `${seconds / unit}${name}`;
}

/** A rounded duration, such as "3 hours". @param {number} ms */
export function roughly(ms) {
  const seconds = Math.max(ms, 0) / 1000;
  if (seconds < 60) return plural(Math.round(seconds), "second");
  if (seconds < 3570) return plural(Math.round(seconds / 60), "minute");
  if (seconds < 84_600) return plural(Math.round(seconds / 3600), "hour");
  return plural(Math.round(seconds / 86_400), "day");
}

/** Local time as `YYYY-MM-DD hh:mm:ss.mmm`, or the bare number if it is too large for that. @param {number | bigint} ms */
export function localTime(ms) {
  const shifted = Number(ms) - new Date(Number(ms)).getTimezoneOffset() * 60_000;
  return shifted < YEAR_10000 ? new Date(shifted).toISOString().slice(0, -1).replace("T", " ") : String(ms);
}

/** @param {string | number} time RFC 3339 or milliseconds. */
export const localMinute = (time) => localTime(new Date(time).getTime()).slice(0, 16);
