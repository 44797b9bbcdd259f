// One attempt of a request: its time limit, and what its response means.

import { Closed, Gone, MillraceError } from "./errors.ts";

// biome-ignore lint/suspicious/noExplicitAny: like the result of JSON.parse
export type Json = any;

export type Reply = { body: Json; headers: Headers };

/** Another attempt may succeed. */
export class Temporary extends Error {
  readonly delayMs: number;

  constructor(message: string, delayMs = 0) {
    super(message);
    this.delayMs = delayMs;
  }
}

export class TimedOut extends Error {}

export const NOT_JSON = "it is not a JSON stream; make it with create()";
const CONDITIONS = ["seq_num_mismatch", "fencing_token_mismatch", "tail"];
/** Timers fire at once above this. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export const isTemporaryStatus = (status: number): boolean => [408, 429, 500, 502, 503, 504].includes(status);

/** Rejects after `ms` or when `outer` aborts, even if `run` ignores its signal. */
export async function within<T>(
  ms: number,
  outer: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T> | T,
): Promise<T> {
  outer?.throwIfAborted();
  const inner = new AbortController();
  const abort = () => inner.abort(outer?.reason);
  const timer = setTimeout(() => inner.abort(new TimedOut("no response in time")), Math.min(ms, TIMER_MS_MAX));
  outer?.addEventListener("abort", abort);
  try {
    return await new Promise((resolve, reject) => {
      inner.signal.onabort = () => reject(inner.signal.reason);
      Promise.resolve(run(inner.signal)).then(resolve, reject);
    });
  } finally {
    clearTimeout(timer);
    outer?.removeEventListener("abort", abort);
  }
}

/** Rejects when the signal aborts. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await within(ms, signal, () => new Promise(() => {})).catch(() => {});
  signal?.throwIfAborted();
}

/** Returns a success. A proxy's page is neither a success nor a refusal, whatever its status. */
export async function interpret(response: Response, isDurable: boolean, what: string): Promise<Reply> {
  const { status, headers } = response;
  const text = await response.text();
  let body: Json;
  try {
    body = JSON.parse(text);
  } catch {}
  const isSuccess = isDurable
    ? headers.has("stream-next-offset") && (!text || Array.isArray(body))
    : text
      ? typeof body === "object"
      : [202, 204].includes(status);
  if (response.ok && isSuccess) return { body, headers };
  if (response.ok && headers.has("stream-next-offset") && !headers.get("content-type")?.includes("json")) {
    throw new MillraceError(`${what}: ${NOT_JSON}`, "invalid");
  }

  const condition = [412, 416].includes(status) ? CONDITIONS.find((it) => body?.[it] !== undefined) : undefined;
  const code = condition ?? body?.code ?? (status === 413 ? "invalid" : undefined);
  if (typeof code !== "string" || status < 400) {
    throw new Temporary(`the response (${status}, ${headers.get("content-type") ?? "empty"}) is not from Millrace`);
  }
  const message =
    body?.message ?? `${status === 413 ? "the request is too large, perhaps for a proxy" : code} (${status})`;
  if (isTemporaryStatus(status) || code === "transaction_conflict") {
    throw new Temporary(message, Number(headers.get("retry-after-ms")));
  }
  const isGone = status === 410 || ["stream_not_found", "stream_deletion_pending"].includes(code);
  const isClosed = body?.reason === "stream_closed" || headers.has("stream-closed");
  throw new (isGone ? Gone : isClosed ? Closed : MillraceError)(`${what}: ${message}`, code, body?.reason);
}
