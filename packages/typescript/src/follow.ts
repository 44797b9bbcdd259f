// Follows a stream through a read link. A page needs only this file, response.ts and errors.ts.

import { MillraceError } from "./errors.ts";
import { interpret, isTemporaryStatus, type Json, sleep, Temporary, TimedOut, within } from "./response.ts";

export { Gone, MillraceError } from "./errors.ts";

/** Gives a URL from `Client.link`, or your backend's response that has one as text or as a JSON string. */
export type Link = (signal: AbortSignal) => Promise<string | Response> | string | Response;

export type FollowOptions = {
  /** Ends the loop with the signal's reason. */
  signal?: AbortSignal | undefined;
  encryptionKey?: string | undefined;
  /** Called for each failure that is retried. By default, it warns of the third in a row. */
  onRetry?: ((error: unknown, failures: number) => void) | undefined;
};

/** Above the server's default `long-poll-timeout`. A machine that loses power does not close its connections. */
const SILENCE_MS = 25_000;

function warn(error: unknown, failures: number): void {
  if (failures % 60 === 3) console.warn("millrace: failed to follow a stream, retrying:", error);
}

async function urlOf(link: Link, signal: AbortSignal): Promise<string> {
  let url: unknown = await link(signal);
  if (url instanceof Response) {
    const why = `the request for a link got ${url.status}`;
    if (!url.ok) throw isTemporaryStatus(url.status) ? new Temporary(why) : new MillraceError(why, "no_link");
    if (url.headers.get("content-type")?.includes("html")) throw new Temporary("the request for a link got a web page");
    const text = await url.text();
    url = /^\s*["{]/.test(text) ? JSON.parse(text) : text;
  }
  if (typeof url === "string" && url.includes("/v1/stream/")) return url;
  throw new MillraceError("link() must give the URL that Client.link returns, as a string", "no_link");
}

/**
 * Yields each value of a stream once, from the first, until the stream is closed.
 *
 * After any failure it calls `link` again, which renews the link and can change the node. It waits out any outage. It
 * throws `Gone` if the stream is missing or has lost records, and `MillraceError` if access is refused.
 */
export async function* follow<T = Json>(link: Link, options: FollowOptions = {}): AsyncGenerator<T, void> {
  if (typeof link !== "function") throw new TypeError("follow() takes a function that gets a new link");
  const { signal, encryptionKey, onRetry = warn } = options;
  const headers: Record<string, string> = encryptionKey ? { "s2-encryption-key": encryptionKey } : {};
  let [url, offset, failures, limitMs] = ["", "-1", 0, SILENCE_MS];
  for (;;) {
    let awaitsNode = false;
    const page = await within(limitMs, signal, async (signal) => {
      const known = url || (await urlOf(link, signal));
      const query = `${known.includes("?") ? "&" : "?"}live=long-poll&offset=${encodeURIComponent(offset)}`;
      awaitsNode = true;
      const response = await fetch(known + query, { signal, headers, cache: "no-store", redirect: "manual" });
      awaitsNode = false;
      const reply = await interpret(response, true, "failed to follow a stream").catch((error) => {
        throw error.code === "authn" ? new Temporary(error.message) : error;
      });
      return { ...reply, known };
    }).catch(async (error) => {
      signal?.throwIfAborted();
      if (error instanceof MillraceError && error.code !== "unavailable") throw error;
      // The network may only be slow. But a proxy can choose a frozen node again and again.
      if (error instanceof TimedOut && !awaitsNode) limitMs *= 1.5;
      onRetry(error, ++failures);
      const pauseMs = Math.min(20 * 1.5 ** failures, 2000) * (0.5 + Math.random() / 2);
      await sleep(Math.max(pauseMs, error instanceof Temporary ? error.delayMs : 0), signal);
    });
    url = page?.known ?? "";
    if (!page) continue;
    for (const value of page.body ?? []) {
      signal?.throwIfAborted();
      yield value;
    }
    if (page.headers.has("stream-closed")) return;
    [offset, failures, limitMs] = [page.headers.get("stream-next-offset") as string, 0, SILENCE_MS];
  }
}
