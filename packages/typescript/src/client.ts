import { Closed, Gone, MillraceError } from "./errors.ts";
import { type ClientOptions, DEFAULT_ENDPOINT, encode, Http, positive, randomId } from "./http.ts";
import { env } from "./process.ts";
import { commandOf, records, tailOf } from "./records.ts";
import type { Json } from "./response.ts";
import { type Handler, Worker, type WorkOptions } from "./worker.ts";
import { type Writer, withWriter } from "./writer.ts";

export type { ClientOptions };

type Listed = { name: string; deleted_at: string | null; summary?: { tail: { timestamp: number } } };

/** The server's default `long-poll-timeout`. */
const LONG_POLL_MS = 20_000;
const COMMANDS_EXPECTED = 8;
const DELETIONS_AT_ONCE = 32;
const DELETION_PASSES = 5;

const ignore = (kind: typeof MillraceError) => (error: unknown) => {
  if (!(error instanceof kind)) throw error;
  return undefined;
};

/** The same as in the Python package. */
function producerId(key: string): string {
  if (typeof key !== "string") throw new TypeError(`a key must be a string (got ${key})`);
  return encodeURIComponent(key)
    .replaceAll("%2F", "/")
    .replace(/[!'()*]/g, (it) => `%${it.charCodeAt(0).toString(16).toUpperCase()}`);
}

/** A client for the JSON streams of one basin. Every call retries across the endpoints, and never stores a value twice. */
export class Client {
  readonly #http: Http;
  /** The unused producers, each with its last epoch. */
  readonly #producers: [id: string, epoch: number][] = [];

  constructor(basin: string, options: ClientOptions = {}) {
    this.#http = new Http(basin, options);
  }

  /** Reads MILLRACE_ENDPOINTS or else S2_ACCOUNT_ENDPOINT, S2_ACCESS_TOKEN and S2_ENCRYPTION_KEY. */
  static fromEnv(basin: string, { timeoutSecs }: Pick<ClientOptions, "timeoutSecs"> = {}): Client {
    const single = env("S2_ACCOUNT_ENDPOINT") ?? DEFAULT_ENDPOINT;
    const endpoints = env("MILLRACE_ENDPOINTS") ?? (single.includes("://") ? single : `https://${single}`);
    const [token, encryptionKey] = [env("S2_ACCESS_TOKEN"), env("S2_ENCRYPTION_KEY")];
    return new Client(basin, { endpoints, token, encryptionKey, timeoutSecs });
  }

  /** Creates a JSON stream unless it exists. With `ttlSecs`, it is deleted after that long without use. */
  async create(name: string, { ttlSecs }: { ttlSecs?: number | undefined } = {}): Promise<void> {
    const path = this.#http.durable(name);
    try {
      await this.#http.request("PUT", path, { headers: ttlSecs === undefined ? {} : { "stream-ttl": `${ttlSecs}` } });
    } catch (error) {
      if (!(error instanceof MillraceError && error.reason === "stream_differs")) throw error;
      // The protocol counts being closed as a difference.
      const { body, headers } = await this.#http.probe(name);
      if (!body || !headers.has("stream-closed")) throw error;
    }
  }

  /** Creates a queue for the streams whose names have this prefix and suffix, unless it exists. */
  async createQueue(name: string, { prefix, suffix = "" }: { prefix: string; suffix?: string | undefined }) {
    try {
      await this.#http.request("POST", "/v1/streams", { body: { stream: name, queue: { prefix, suffix } } });
    } catch (error) {
      if (!(error instanceof MillraceError && error.code === "resource_already_exists")) throw error;
      const query = new URLSearchParams({ prefix: name, limit: "1" });
      const [found] = (await this.#http.request("GET", `/v1/streams?${query}`)).body.streams;
      if (found?.name === name && found.queue?.prefix === prefix && (found.queue.suffix ?? "") === suffix) return;
      const why = `stream "${name}" exists, but is not a queue with ${JSON.stringify({ prefix, suffix })}`;
      throw new MillraceError(why, error.code);
    }
  }

  /**
   * Stores a value durably. Of the appends with one `key`, only the first is stored. A stream remembers its last
   * 1,024 keys.
   */
  async append(name: string, value: unknown, { key }: { key?: string | undefined } = {}): Promise<void> {
    await this.#post(name, `[${encode(value)}]`, key, {});
  }

  /** Ends the stream, after the value `last`. Does nothing if it is closed. */
  async close(name: string, last?: unknown): Promise<void> {
    const body = last === undefined ? undefined : `[${encode(last)}]`;
    await this.#post(name, body, undefined, { "stream-closed": "true" }).catch(ignore(Closed));
  }

  async #post(name: string, body: string | undefined, key: string | undefined, more: Record<string, string>) {
    const post = (id: string, epoch: number) => {
      const headers = { ...more, "producer-id": id, "producer-epoch": `${epoch}`, "producer-seq": "0" };
      return this.#http.request("POST", this.#http.durable(name), { body, headers });
    };
    if (key !== undefined) return post(producerId(key), 0);
    // A new producer for each append would push the others out of the stream's memory, so they are reused.
    const [id, last] = this.#producers.pop() ?? [randomId(16), 0];
    // Even the copies of a virtual machine's snapshot then use different epochs.
    const epoch = Math.max(last + 1, Date.now() * 1000 + (Math.floor(performance.now() * 1000) % 1000));
    try {
      return await post(id, epoch);
    } finally {
      this.#producers.push([id, epoch]);
    }
  }

  /**
   * Takes an existing stream over from any earlier writer, runs `body`, and stores what is queued. If the stream is
   * closed, `body` is skipped. If it gets closed, the next write ends `body` quietly.
   */
  writer<T = Json>(name: string, body: (out: Writer<T>) => Promise<unknown>): Promise<void> {
    return withWriter(this.#http, name, { token: randomId(16) }, body);
  }

  /** All values, or only the first or the last so many. */
  async read<T = Json>(
    name: string,
    options: { first?: number | undefined; last?: number | undefined; missingOk?: boolean | undefined } = {},
  ): Promise<T[]> {
    const { first, last, missingOk } = options;
    if (first !== undefined && last !== undefined) throw new TypeError("pass only one of first and last");
    const count = first ?? last;
    if (count !== undefined) positive("first or last", count);
    try {
      await this.#http.probe(name);
      const end = (await tailOf(this.#http, name)).seq_num;
      // Commands take positions too, so a range may hold fewer values.
      for (let window = (count ?? end) + COMMANDS_EXPECTED; ; window *= 4) {
        const [start, values] = [last ? Math.max(end - window, 0) : 0, [] as T[]];
        for await (const record of records(this.#http, name, { start, end, page: Math.min(window, 1000) })) {
          if (!commandOf(record)) values.push(JSON.parse(record.body ?? ""));
          if (values.length === first) break;
        }
        if (!last || values.length >= last || start === 0) return last ? values.slice(-last) : values;
      }
    } catch (error) {
      if (missingOk && error instanceof Gone) return [];
      throw error;
    }
  }

  /** Yields each value once, from the first, until the stream is closed. It waits out any outage. */
  async *follow<T = Json>(name: string, options: { signal?: AbortSignal | undefined } = {}): AsyncGenerator<T, void> {
    const polling = { signal: options.signal, timeoutMs: Infinity, waitMs: LONG_POLL_MS };
    for (let offset = "-1"; ; ) {
      const path = `${this.#http.durable(name)}?live=long-poll&offset=${encodeURIComponent(offset)}`;
      const { body, headers } = await this.#http.request("GET", path, polling);
      yield* body ?? [];
      if (headers.has("stream-closed")) return;
      offset = headers.get("stream-next-offset") as string;
    }
  }

  /**
   * A URL at which a browser can follow this stream without a token. It names a node that works. If browsers
   * reach Millrace at another address, pass that as `baseUrl`.
   */
  async link(
    name: string,
    { expiresInSecs = 3600, baseUrl }: { expiresInSecs?: number | undefined; baseUrl?: string | undefined } = {},
  ): Promise<string> {
    const body = { expires_in_secs: positive("expiresInSecs", expiresInSecs) };
    const reply = await this.#http.request("POST", this.#http.s2(name, "/read-links"), { body });
    // A node that is cut off from the others still signs links.
    const hasChoice = baseUrl === undefined && this.#http.endpoints.length > 1;
    const { endpoint } = (hasChoice && (await this.#http.probe(name).catch(ignore(Gone)))) || reply;
    return (baseUrl?.replace(/\/+$/, "") ?? endpoint) + reply.body.durable_path;
  }

  /** The names with this prefix, by their last append, newest first. It lists all of them to find out. */
  async recent(prefix: string, { limit = 20 }: { limit?: number | undefined } = {}): Promise<string[]> {
    positive("limit", limit);
    const found: { name: string; timestamp: number }[] = [];
    for await (const page of this.#pages(prefix, { summary: "true" })) {
      for (const { name, summary } of page) {
        // A list leaves out the summary of a stream that is failing over.
        const tail = summary?.tail ?? (await tailOf(this.#http, name).catch(ignore(Gone)));
        if (tail) found.push({ name, timestamp: tail.timestamp });
      }
    }
    found.sort((one, other) => other.timestamp - one.timestamp);
    return found.slice(0, limit).map((it) => it.name);
  }

  /** Deletes every stream with this prefix, which must end with a slash. Stop what creates them first. */
  async deletePrefix(prefix: string): Promise<void> {
    if (!prefix.endsWith("/")) {
      throw new TypeError(`the prefix must end with a slash, or users/7 would match users/70 (got "${prefix}")`);
    }
    // A list leaves out the streams that the token may not see, so an empty one would prove nothing.
    for (const stream of [prefix, `${prefix}x`]) {
      const query = new URLSearchParams({ basin: this.#http.basin, stream });
      if (!(await this.#http.request("GET", `/v1/permissions?${query}`)).body.operations.includes("delete-stream")) {
        throw new MillraceError(`the token needs delete-stream for all of "${prefix}"`, "permission_denied");
      }
    }
    // A few streams that cannot be deleted, such as unfinished copies, do not keep the others from it.
    const failures: unknown[] = [];
    const remove = ({ name }: Listed) =>
      this.#http.request("DELETE", this.#http.s2(name)).catch((error) => error instanceof Gone || failures.push(error));
    for (let pass = 0; pass < DELETION_PASSES; pass++) {
      let isEmpty = true;
      for await (const page of this.#pages(prefix)) {
        isEmpty &&= page.length === 0;
        while (page.length > 0) {
          await Promise.all(page.splice(0, DELETIONS_AT_ONCE).map(remove));
          if (failures.length >= DELETIONS_AT_ONCE) throw failures[0];
        }
      }
      if (failures.length > 0) throw failures[0];
      if (isEmpty) return;
    }
    throw new MillraceError(`something keeps creating streams under "${prefix}"`, "transaction_conflict");
  }

  /** Without the streams that are being deleted. */
  async *#pages(prefix: string, more: Record<string, string> = {}): AsyncGenerator<Listed[]> {
    if (typeof prefix !== "string") throw new TypeError(`the prefix must be a string (got ${prefix})`);
    for (const query = new URLSearchParams({ prefix, ...more }); ; ) {
      const { streams, has_more } = (await this.#http.request("GET", `/v1/streams?${query}`)).body;
      yield streams.filter((it: Listed) => !it.deleted_at);
      if (!has_more) return;
      query.set("start_after", streams.at(-1).name);
    }
  }

  /**
   * Calls `handler` for the queue's jobs. Resolving acknowledges a job, and rejecting retries it later.
   *
   * At SIGTERM, handlers get 25 seconds to finish, and then this resolves. It waits out any outage, and rejects with
   * what no retry can cure, such as a revoked token.
   */
  async work<T = Json>(queue: string, handler: Handler<T>, options: WorkOptions = {}): Promise<void> {
    await new Worker(this.#http, queue, handler, options).run();
  }
}
