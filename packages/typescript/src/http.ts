// Requests, retried across the endpoints until a deadline. Send only requests that are safe to repeat.

import { MillraceError } from "./errors.ts";
import { interpret, type Reply, sleep, Temporary, TimedOut, within } from "./response.ts";

export type ClientOptions = {
  /** URLs of nodes or of a load balancer; also as one string with commas. Default: http://127.0.0.1:8080. */
  endpoints?: string | readonly string[] | undefined;
  token?: string | undefined;
  /** In base64. */
  encryptionKey?: string | undefined;
  /** How long each call is retried. Default: 60. */
  timeoutSecs?: number | undefined;
};

export type RequestOptions = {
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal | undefined;
  timeoutMs?: number;
  /** How long the server may hold the request. */
  waitMs?: number;
  /** The index of the first endpoint to try. */
  first?: number;
};

export const DEFAULT_ENDPOINT = "http://127.0.0.1:8080";
/** A node that hangs must leave time to try another. The limit doubles after a timeout, since it may only be slow. */
const ATTEMPT_MS = 3000;

export const warn = (...parts: unknown[]): void => console.warn("millrace:", ...parts);

export const randomId = (bytes: number): string =>
  Array.from(crypto.getRandomValues(new Uint8Array(bytes)), (it) => it.toString(16).padStart(2, "0")).join("");

export function encode(value: unknown): string {
  const text: string | undefined = value instanceof Promise ? undefined : JSON.stringify(value);
  if (text === undefined) throw new TypeError(`a value must be JSON (got ${String(value)})`);
  return text;
}

export function segment(name: string): string {
  if (typeof name !== "string" || ["", ".", ".."].includes(name)) throw new TypeError(`"${name}" is not a valid name`);
  return encodeURIComponent(name);
}

export function positive(name: string, value: number, { integer = true, most = Infinity } = {}): number {
  if (typeof value === "number" && value > 0 && value <= most && (!integer || Number.isInteger(value))) return value;
  const range = `a positive ${integer ? "integer" : "number"}${most < Infinity ? ` up to ${most}` : ""}`;
  throw new RangeError(`${name} must be ${range} (got ${typeof value} ${value})`);
}

export class Http {
  readonly basin: string;
  readonly endpoints: string[];
  readonly #headers: Record<string, string> = { "content-type": "application/json" };
  readonly #timeoutMs: number;
  #current = 0;

  constructor(basin: string, { endpoints = DEFAULT_ENDPOINT, token, encryptionKey, timeoutSecs = 60 }: ClientOptions) {
    const urls = typeof endpoints === "string" ? endpoints.split(/[\s,]+/).filter(Boolean) : endpoints;
    if (String(urls).includes("@")) {
      throw new TypeError("an endpoint must not have a user name or password, which links would reveal; use a token");
    }
    if (urls.length === 0 || !urls.every((it) => /^https?:\/\//.test(it) && URL.canParse(it))) {
      throw new TypeError(`endpoints must be URLs such as ${DEFAULT_ENDPOINT} (got "${urls}")`);
    }
    this.endpoints = urls.map((it) => it.replace(/\/+$/, ""));
    this.basin = segment(basin);
    this.#timeoutMs = positive("timeoutSecs", timeoutSecs, { integer: false }) * 1000;
    const given = { "s2-basin": basin, authorization: token && `Bearer ${token}`, "s2-encryption-key": encryptionKey };
    for (const [name, value] of Object.entries(given)) {
      if (!value) continue;
      // An error of fetch would quote the secret.
      if (!/^[ -~]+$/.test(value.trim())) throw new TypeError(`the value for ${name} must be printable ASCII`);
      this.#headers[name] = value.trim();
    }
  }

  durable(name: string): string {
    return `/b/${this.basin}/v1/stream/${segment(name)}`;
  }

  s2(name: string, action = ""): string {
    return `/v1/streams/${segment(name)}${action}`;
  }

  /** Reads nothing from the stream's end. Unlike a request of S2's API, this never creates the stream. */
  probe(name: string, signal?: AbortSignal) {
    return this.request("GET", `${this.durable(name)}?offset=now`, { signal });
  }

  /** A body that is a string is sent as it is. */
  async request(method: string, path: string, options: RequestOptions = {}): Promise<Reply & { endpoint: string }> {
    const { body, signal, timeoutMs = this.#timeoutMs, waitMs = 0 } = options;
    const init = {
      method,
      body: body === undefined ? null : typeof body === "string" ? body : JSON.stringify(body),
      headers: { ...this.#headers, ...options.headers },
      cache: "no-store",
      redirect: "manual",
    } as const;
    const [what, deadline] = [`${method} ${path.split("?")[0]}`, performance.now() + timeoutMs];
    let [index, limitMs] = [options.first ?? this.#current, ATTEMPT_MS];
    for (let failures = 1; ; failures++, index++) {
      index %= this.endpoints.length;
      const endpoint = this.endpoints[index] as string;
      try {
        return await within(Math.min(limitMs + waitMs, deadline - performance.now()), signal, async (signal) => {
          const response = await fetch(endpoint + path, { ...init, signal });
          return { ...(await interpret(response, path.startsWith("/b/"), what)), endpoint };
        });
      } catch (error) {
        signal?.throwIfAborted();
        if (error instanceof MillraceError) throw error;
        if (error instanceof TimedOut) limitMs = Math.min(limitMs * 2, 60_000);
        if (this.#current === index) this.#current = (index + 1) % this.endpoints.length;
        const { message, cause } = error as Error;
        const why = `${what} failed at ${endpoint}: ${(cause instanceof Error && cause.message) || message}`;
        const pauseMs = Math.min(15 * 1.5 ** failures, 500) * (0.5 + Math.random() / 2);
        const delayMs = Math.max(pauseMs, error instanceof Temporary ? error.delayMs : 0);
        if (performance.now() + delayMs >= deadline) throw new MillraceError(why, "unavailable");
        // Each endpoint gets a second chance before this is worth a line.
        if (failures % 60 === 2 * this.endpoints.length) warn(`${why}; retrying`);
        await sleep(delayMs, signal);
      }
    }
  }
}
