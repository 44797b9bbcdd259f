/** @import { Series } from "../api/types.js" */

/** @typedef {{ start: number, end: number, step: number, buckets: number }} Period In Unix seconds. */

/** The `buckets` steps up to and including the current one. @param {number} nowMs @param {number} step @param {number} buckets */
export function periodOf(nowMs, step, buckets) {
  const now = Math.floor(nowMs / 1000);
  return { start: (Math.floor(now / step) - buckets + 1) * step, end: now + 1, step, buckets };
}

/**
 * One value per bucket: the sum of a counter, or the latest reading of a gauge.
 * @param {Series["values"]} points In order of time.
 * @param {Period} period
 * @param {boolean} gauge
 */
export function bucketize(points, { start, step, buckets }, gauge) {
  const values = Array.from({ length: buckets }, () => 0);
  for (const [time, value] of points) {
    const index = Math.floor((time - start) / step);
    if (gauge) values.fill(value, Math.max(index, 0));
    else if (index >= 0 && index < buckets) values[index] = (values[index] ?? 0) + value;
  }
  return values;
}

/** A round top for an axis, whose half is round too. @param {number} peak @param {boolean} bytes */
export function axisTop(peak, bytes) {
  if (peak <= 2) return 2;
  if (bytes) return 2 ** Math.ceil(Math.log2(peak));
  const magnitude = 10 ** Math.floor(Math.log10(peak));
  return Math.ceil(peak / magnitude / 2) * 2 * magnitude;
}

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);
