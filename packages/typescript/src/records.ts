// Reads of a stream's records through S2's API, which shows their positions and commands.

import { MillraceError } from "./errors.ts";
import type { Http } from "./http.ts";

export type NewRecord = { headers?: [string, string][]; body?: string };
export type RawRecord = NewRecord & { seq_num: number; timestamp: number };

export const commandOf = ({ headers }: RawRecord): string | undefined =>
  headers?.[0]?.[0] === "" ? headers[0][1] : undefined;

export async function tailOf(http: Http, name: string, signal?: AbortSignal): Promise<RawRecord> {
  return (await http.request("GET", http.s2(name, "/records/tail"), { signal })).body.tail;
}

/** Those from `start` to before `end` that are still stored. */
export async function* records(
  http: Http,
  name: string,
  { start, end, page = 1000, signal }: { start: number; end: number; page?: number; signal?: AbortSignal },
): AsyncGenerator<RawRecord> {
  while (start < end) {
    const path = http.s2(name, `/records?seq_num=${start}&count=${Math.min(end - start, page)}`);
    const batch: RawRecord[] = await http.request("GET", path, { signal }).then(
      ({ body }) => body.records,
      (error) => (error instanceof MillraceError && error.code === "tail" ? [] : Promise.reject(error)),
    );
    yield* batch.filter((it) => it.seq_num < end);
    start = (batch.at(-1)?.seq_num ?? end) + 1;
  }
}
