// Cannot match inside a string, where the second quote would be escaped.
const U64_FIELD = /("(?:seq_num|timestamp|seq_num_mismatch|age|min_age_secs|ttl_secs|next|tail)":\s*)(\d+)/g;

/**
 * Parses a response. Fields that can exceed 2^53 become strings.
 * @template T
 * @param {string} text
 * @returns {T}
 */
export function parseJson(text) {
  return JSON.parse(text.replace(U64_FIELD, '$1"$2"'));
}

/**
 * Like `JSON.stringify`, but writes a bigint as an exact number.
 * @param {unknown} value
 * @returns {string}
 */
export function writeJson(value) {
  if (typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(writeJson).join(",")}]`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value);
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([name, field]) => `${JSON.stringify(name)}:${writeJson(field)}`).join(",")}}`;
}
