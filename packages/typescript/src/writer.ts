// A writer that fences out its predecessor, and stores each value exactly once.

import { Closed, finished, Gone, MillraceError } from "./errors.ts";
import { encode, type Http, randomId } from "./http.ts";
import { commandOf, type NewRecord, records, tailOf } from "./records.ts";
import { type Json, NOT_JSON } from "./response.ts";

const VALUE_BYTES_MAX = 2 ** 20 - 64;
const BUFFER_BYTES = 2 ** 20;
/** Even with JSON's escapes, such a batch passes a proxy that limits requests to 1 MiB. */
const BATCH_BYTES = 256 * 1024;
const BATCH_VALUES = 999;
const CLOSE: NewRecord = { headers: [["", "close"]] };

/** Appends values in order. Those that arrive during one append go into the next. */
export interface Writer<T = Json> {
  /** What the stream held when this writer took over. Continue from here. Throws `Gone` if a part is removed. */
  readonly values: T[];
  /** Whether the stream is known to be closed. A write then ends the writer's callback. */
  readonly closed: boolean;
  /** Queues a value. It waits only while more than 1 MiB is queued. */
  write(value: T): Promise<void>;
  /** Resolves when all values written so far are durable. */
  flush(): Promise<void>;
  /** Stores the queued values, and closes the stream so that its followers end. */
  close(): Promise<void>;
}

export type Fence = { token: string; confirm?: () => Promise<unknown>; signal?: AbortSignal };

/** Runs `body`, and then stores what is queued. */
export async function withWriter<T>(
  http: Http,
  name: string,
  { token, confirm, signal }: Fence,
  body: (out: Writer<T>) => Promise<unknown>,
): Promise<void> {
  if (typeof body !== "function") throw new TypeError("writer() takes a name and an async function");
  signal?.throwIfAborted();
  const ended = new AbortController();
  const abort = () => ended.abort(signal?.reason);
  signal?.addEventListener("abort", abort);
  const writer = new FencedWriter<T>(http, name, token, ended.signal);
  try {
    await writer.takeOver(confirm);
    try {
      await finished(body(writer));
    } catch (error) {
      // The last values may tell the readers why it failed.
      await writer.drain().catch(() => {});
      throw error;
    }
    await writer.drain();
    writer.isOver = true;
  } catch (error) {
    // A job that is retried after its answer was finished or canceled must succeed.
    if (!(error instanceof Closed && error === writer.error)) throw error;
  } finally {
    signal?.removeEventListener("abort", abort);
    ended.abort(new Error("the writer's callback has ended"));
  }
}

class FencedWriter<T> implements Writer<T> {
  closed = false;
  isOver = false;
  error: unknown;
  readonly #http: Http;
  readonly #name: string;
  readonly #token: string;
  readonly #signal: AbortSignal;
  /** A header on the first value of each batch, which tells it from an equal value of another writer. */
  readonly #mark: [string, string] = ["writer", randomId(8)];
  readonly #pending: { body: string; bytes: number }[] = [];
  readonly #values: T[] = [];
  #isTrimmed = false;
  #queuedBytes = 0;
  #storedBytes = 0;
  #next = 0;
  #isClosing = false;
  /** The append in progress. It never rejects. */
  #sending: Promise<void> | undefined;

  constructor(http: Http, name: string, token: string, signal: AbortSignal) {
    this.#http = http;
    this.#name = name;
    this.#token = token;
    this.#signal = signal;
  }

  get values(): T[] {
    if (this.#isTrimmed) throw new Gone(`the first records of stream "${this.#name}" are removed`, "trimmed");
    return this.#values;
  }

  // Only a mistake of the caller throws at once. In an event listener, that ends the process.
  write(value: T): Promise<void> {
    if (this.#isClosing || this.isOver) throw new Error("write() was called after close(), or after the callback");
    if (this.error || this.#signal.aborted) return this.drain();
    const body = encode(value);
    const bytes = new TextEncoder().encode(body).length;
    if (bytes > VALUE_BYTES_MAX) {
      throw new RangeError(`a value must be at most ${VALUE_BYTES_MAX} bytes of JSON (got ${bytes})`);
    }
    this.#pending.push({ body, bytes });
    this.#queuedBytes += bytes;
    return this.#sendUntil(() => this.#queuedBytes - this.#storedBytes <= BUFFER_BYTES);
  }

  close(): Promise<void> {
    this.#isClosing = true;
    return this.drain();
  }

  flush(): Promise<void> {
    const queued = this.#queuedBytes;
    return this.#sendUntil(() => this.#storedBytes >= queued);
  }

  drain(): Promise<void> {
    return this.#sendUntil(() => false);
  }

  #sendUntil(isEnough: () => boolean): Promise<void> {
    this.#send();
    const waited = (async () => {
      while (this.#sending && !isEnough()) await this.#sending;
      if (this.error) throw this.error;
      if (!this.isOver) this.#signal.throwIfAborted();
    })();
    // If nobody awaits it, the error comes again when the callback ends.
    waited.catch(() => {});
    return waited;
  }

  #send(): void {
    if (this.#sending || this.error || !(this.#pending.length > 0 || (this.#isClosing && !this.closed))) return;
    // Writes of this turn of the event loop, and a close, join the batch.
    this.#sending = Promise.resolve()
      .then(() => this.#sendBatch())
      .catch((error) => {
        this.error = error;
        this.closed = error instanceof Closed;
      })
      .then(() => {
        this.#sending = undefined;
        this.#send();
      });
  }

  async #sendBatch(): Promise<void> {
    const batch: NewRecord[] = [];
    let size = 0;
    for (const { body, bytes } of this.#pending) {
      if (batch.length === BATCH_VALUES || (batch.length > 0 && size + bytes > BATCH_BYTES)) break;
      batch.push(batch.length > 0 ? { body } : { body, headers: [this.#mark] });
      size += bytes;
    }
    this.#pending.splice(0, batch.length);
    const closes = this.#isClosing && this.#pending.length === 0;
    await this.#append(closes ? [...batch, CLOSE] : batch);
    this.closed = closes;
    this.#storedBytes += size;
  }

  #post(body: object) {
    return this.#http.request("POST", this.#http.s2(this.#name, "/records"), { body, signal: this.#signal });
  }

  #records(start: number, end: number) {
    return records(this.#http, this.#name, { start, end, signal: this.#signal });
  }

  async #append(batch: NewRecord[]): Promise<void> {
    do {
      try {
        await this.#post({ records: batch, fencing_token: this.#token, match_seq_num: this.#next });
        break;
      } catch (error) {
        const code = error instanceof MillraceError && error.code;
        if (code !== "seq_num_mismatch") throw code === "fencing_token_mismatch" ? this.#conflict() : error;
      }
    } while (!(await this.#findInGap(batch)));
    this.#next += batch.length;
  }

  /** Whether an attempt whose response was lost has stored the batch. If not, skips the harmless commands. */
  async #findInGap(batch: NewRecord[]): Promise<boolean> {
    const tail = (await tailOf(this.#http, this.#name, this.#signal)).seq_num;
    let harmless = 0;
    for await (const record of this.#records(this.#next, tail)) {
      const command = commandOf(record);
      if (record.seq_num === this.#next && String(record.headers) === String(batch[0]?.headers)) return true;
      if (command === "close") throw new Closed(`stream "${this.#name}" is closed`, "invalid", "stream_closed");
      if (command === "trim" || (command === "fence" && record.body === this.#token)) harmless++;
    }
    if (harmless === 0 || this.#next + harmless !== tail) throw this.#conflict();
    this.#next = tail;
    return false;
  }

  #conflict(): MillraceError {
    return new MillraceError(`another writer has taken over or changed stream "${this.#name}"`, "writer_conflict");
  }

  async takeOver(confirm: Fence["confirm"]): Promise<void> {
    const state = await this.#http.probe(this.#name, this.#signal);
    if (!state.body) throw new MillraceError(`stream "${this.#name}": ${NOT_JSON}`, "invalid");
    // At a quota, the fence would get another error.
    if (state.headers.has("stream-closed")) {
      this.error = new Closed(`stream "${this.#name}" is closed`, "invalid", "stream_closed");
      throw this.error;
    }
    // With `match_seq_num`, this would starve while the predecessor keeps writing.
    const { body } = await this.#post({ records: [{ headers: [["", "fence"]], body: this.#token }] }).catch((error) => {
      this.error = error;
      throw error;
    });
    this.#next = body.end.seq_num;
    // If the lease has ended, this fence may have replaced that of a successor.
    await confirm?.();
    if (this.#next === 1) return;
    this.#isTrimmed = true;
    for await (const record of this.#records(0, this.#next)) {
      if (record.seq_num === 0) this.#isTrimmed = false;
      if (!commandOf(record)) this.#values.push(JSON.parse(record.body ?? ""));
    }
  }
}
