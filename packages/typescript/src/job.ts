import { MillraceError } from "./errors.ts";
import type { Http } from "./http.ts";
import type { RawRecord } from "./records.ts";
import type { Json } from "./response.ts";
import { type Writer, withWriter } from "./writer.ts";

export type JobRecord = {
  seqNum: number;
  /** Milliseconds since 1970. */
  timestamp: number;
  headers: [Uint8Array, Uint8Array][];
  body: Uint8Array;
};

/** The next records of one stream. */
export interface Job<T = Json> {
  readonly stream: string;
  /** With the stream's name and a sequence number, it identifies a record, also after a deletion or a restore. */
  readonly tag: string;
  /** Empty if the job only reports an alarm, `skipped` or `closed`. */
  readonly records: JobRecord[];
  /** The records' bodies, parsed as JSON. */
  readonly values: T[];
  /** 1, plus the failures since the stream's last progress. */
  readonly attempt: number;
  /** The number of records that were removed before they could be delivered. */
  readonly skipped: number;
  /** Whether the stream was closed after these records. */
  readonly closed: boolean;
  /** The cluster's time at the claim, in milliseconds since 1970. Compare deadlines with this. */
  readonly now: number;
  /** Aborts when the job has ended: by its timeout, a lost lease or a stop. Pass it to everything slow. */
  readonly signal: AbortSignal;
  /**
   * Asks for another job of this stream at `time`, in milliseconds since 1970, if this one succeeds.
   *
   * A stream has one alarm, and the earliest time wins. So keep deadlines in records, and check them in every job.
   */
  alarm(time: number): void;
  /** Whether `time` had come at the claim. If not, it sets the alarm. */
  reached(time: number): boolean;
  /** Like `Client.writer`, but a worker that has lost this job cannot take the stream back. */
  writer<V = Json>(name: string, body: (out: Writer<V>) => Promise<unknown>): Promise<void>;
}

export type Claimed = Pick<Job, "stream" | "tag" | "attempt" | "skipped" | "closed"> & {
  records: RawRecord[];
  lease: string;
  next: number;
  now?: number;
};

/** What a handler leaves for the worker. A writer stays in the set until it succeeds, or the handler has its error. */
export type Requests = { alarmAt?: number; openWriters: Set<Promise<void>> };

function bytes(base64 = ""): Uint8Array {
  const text = atob(base64);
  const result = new Uint8Array(text.length);
  for (let index = 0; index < text.length; index++) result[index] = text.charCodeAt(index);
  return result;
}

export function createJob<T>(
  http: Http,
  claimed: Claimed,
  requests: Requests,
  { signal, confirm }: { signal: AbortSignal; confirm: () => Promise<unknown> },
): Job<T> {
  const { stream, tag, attempt, skipped, closed } = claimed;
  let values: T[] | undefined;
  const job: Job<T> = {
    ...{ stream, tag, attempt, skipped, closed, signal },
    records: claimed.records.map((it) => ({
      seqNum: it.seq_num,
      timestamp: it.timestamp,
      headers: (it.headers ?? []).map(([name, value]) => [bytes(name), bytes(value)]),
      body: bytes(it.body),
    })),
    get values() {
      values ??= job.records.map((it) => JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(it.body)));
      return values;
    },
    get now() {
      if (claimed.now !== undefined) return claimed.now;
      throw new MillraceError("alarms need a newer server, or its upgrade is not finalized", "not_implemented");
    },
    alarm(time) {
      // JSON would turn it into null, which means no alarm.
      if (!Number.isFinite(time)) throw new RangeError(`an alarm's time must be a number (got ${time})`);
      requests.alarmAt = Math.min(Math.ceil(time), requests.alarmAt ?? Infinity);
    },
    reached(time) {
      if (!(time >= 1e12)) throw new RangeError(`a time must be in milliseconds since 1970, not seconds (got ${time})`);
      if (time <= job.now) return true;
      job.alarm(time);
      return false;
    },
    writer(name, body) {
      const writing = withWriter(http, name, { token: claimed.lease, confirm, signal }, body);
      const forget = () => requests.openWriters.delete(writing);
      requests.openWriters.add(writing);
      writing.then(forget, () => {});
      return {
        // biome-ignore lint/suspicious/noThenProperty: it must notice an `await`
        then: (onValue, onError) => writing.finally(forget).then(onValue, onError),
        catch: (onError) => writing.finally(forget).catch(onError),
        finally: (onEnd) => writing.finally(forget).finally(onEnd),
        [Symbol.toStringTag]: "Promise",
      };
    },
  };
  return job;
}
