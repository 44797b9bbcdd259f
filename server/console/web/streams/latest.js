// The API lists streams only by name, so any other order needs the whole list.
/** @import { Resource } from "../api/types.js" */
import { listStreams } from "../api/resources.js";

export const MAX_SORTED = 1000;

/** The last write, or the creation if there is none or it is unknown. @param {Resource} stream */
const lastChange = ({ summary, created_at }) =>
  summary && summary.tail.seq_num !== "0" ? Number(summary.tail.timestamp) : Date.parse(created_at);

/**
 * Returns null if more than `MAX_SORTED` streams have the prefix.
 * @param {string} basin
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export async function latestStreams(basin, prefix, signal) {
  // Summaries cost a request to each stream's owner, so count without them first.
  if ((await listStreams(basin, { prefix, limit: MAX_SORTED }, signal)).more) return null;
  /** @type {Resource[]} */
  const streams = [];
  while (streams.length <= MAX_SORTED) {
    const start_after = streams.at(-1)?.name ?? "";
    const { items, more } = await listStreams(basin, { prefix, start_after, limit: 100, summary: "true" }, signal);
    streams.push(...items);
    if (!more || items.length === 0) return streams.sort((a, b) => lastChange(b) - lastChange(a));
  }
  return null;
}
