import { setTimeout as sleep } from "node:timers/promises";
import { S2, S2Error } from "@s2-dev/streamstore";

const ATTEMPT_MS = 10_000;
const RETRY_MS = 60_000;
/** The SDK reports a timeout or a broken connection as 0, 499 or 502. */
const TEMPORARY = [0, 408, 429, 499, 500, 502, 503, 504];

/** @typedef {{ url: string, s2: S2, basin: ReturnType<S2["basin"]> }} Endpoint */

/** @param {unknown} error */
function isTemporary(error) {
  return !(error instanceof S2Error) || TEMPORARY.includes(error.status) || error.code === "ENOTFOUND";
}

/** @param {unknown} error */
function ignoreExisting(error) {
  if (!(error instanceof S2Error && error.code === "resource_already_exists")) throw error;
}

/** One basin, reached through whichever endpoint works. */
export class Cluster {
  #endpoints;
  #token;
  #current = 0;

  /**
   * @param {string[]} urls
   * @param {string} accessToken
   * @param {string} basin
   */
  constructor(urls, accessToken, basin) {
    this.#token = accessToken;
    this.#endpoints = urls.map((url) => {
      // The SDK's own retries would stay on one endpoint.
      const s2 = new S2({ accessToken, endpoints: { account: url, basin: url }, retry: { maxAttempts: 1 } });
      return { url, s2, basin: s2.basin(basin) };
    });
  }

  /**
   * Runs a request, moving to the next endpoint after each temporary error. It must be safe to repeat.
   * @template T
   * @param {(endpoint: Endpoint, options: { signal: AbortSignal }) => Promise<T>} request
   */
  async retry(request) {
    const deadline = Date.now() + RETRY_MS;
    for (let delay = 50; ; delay = Math.min(delay * 2, 1000)) {
      const index = this.#current;
      const endpoint = /** @type {Endpoint} */ (this.#endpoints[index]);
      try {
        return await request(endpoint, { signal: AbortSignal.timeout(ATTEMPT_MS) });
      } catch (error) {
        if (!isTemporary(error) || Date.now() > deadline) throw error;
        console.warn(`${endpoint.url} failed, retrying: ${error}`);
        if (this.#current === index) this.#current = (index + 1) % this.#endpoints.length;
        await sleep(delay);
      }
    }
  }

  async createBasin() {
    await this.retry(({ s2, basin }, options) =>
      s2.basins.create({ basin: basin.name }, options).catch(ignoreExisting),
    );
  }

  /**
   * Returns a stream's next sequence number, and creates the stream if it is missing.
   * @param {string} stream
   */
  open(stream) {
    return this.retry(async ({ basin }, options) => {
      const tail = async () => (await basin.stream(stream).checkTail(options)).tail.seqNum;
      try {
        return await tail();
      } catch (error) {
        if (!(error instanceof S2Error && error.code === "stream_not_found")) throw error;
        const config = { retentionPolicy: { ageSecs: 86_400 }, deleteOnEmpty: { minAgeSecs: 3600 } };
        await basin.streams.create({ stream, config }, options).catch(ignoreExisting);
        return await tail();
      }
    });
  }

  /**
   * Returns undefined if the stream is missing or empty.
   * @param {string} stream
   */
  async lastRecord(stream) {
    const input = { start: { from: { tailOffset: 1 } } };
    try {
      return (await this.retry(({ basin }, options) => basin.stream(stream).read(input, options))).records.at(-1);
    } catch (error) {
      if (error instanceof S2Error && [404, 416].includes(error.status)) return undefined;
      throw error;
    }
  }

  /** @param {string} stream */
  async isClosed(stream) {
    return (await this.lastRecord(stream))?.headers[0]?.[1] === "close";
  }

  /**
   * Creates a read link and returns its URL on each endpoint.
   * @param {string} stream
   * @param {number} seconds
   */
  async readLink(stream, seconds) {
    const { path } = await this.#fetch(`streams/${encodeURIComponent(stream)}/read-links`, {
      expires_in_secs: seconds,
    });
    return this.#endpoints.map((endpoint) => endpoint.url + path);
  }

  /**
   * @param {"watch" | "queue"} kind
   * @param {string} stream
   * @param {string} prefix
   */
  async create(kind, stream, prefix) {
    await this.#fetch("streams", { stream, [kind]: { prefix } }).catch(ignoreExisting);
    // A server without this kind creates a plain stream, and may have done so at an earlier start.
    const { streams } = await this.#fetch(`streams?${new URLSearchParams({ prefix: stream, limit: "1" })}`);
    if (streams[0]?.[kind]?.prefix !== prefix) {
      throw new Error(`${stream} is not a ${kind} of ${prefix}; delete it, and use a server that supports this`);
    }
  }

  /**
   * Sends a worker's request. Resolves to undefined if the response is empty.
   * @param {string} queue
   * @param {string} action
   * @param {object} body
   */
  queue(queue, action, body) {
    return this.#fetch(`streams/${encodeURIComponent(queue)}/${action}`, body);
  }

  /**
   * @param {string} watch
   * @param {Record<string, string>} query
   * @returns {Promise<import("./public/watch.js").Page>}
   */
  watched(watch, query) {
    return this.#fetch(`streams/${encodeURIComponent(watch)}/watched?${new URLSearchParams(query)}`);
  }

  /**
   * For Millrace's own routes and fields, which S2's SDK lacks.
   * @param {string} path
   * @param {object} [body]
   */
  #fetch(path, body) {
    return this.retry(async ({ url, basin }, { signal }) => {
      const response = await fetch(`${url}/v1/${path}`, {
        method: body ? "POST" : "GET",
        headers: { authorization: `Bearer ${this.#token}`, "s2-basin": basin.name, "content-type": "application/json" },
        body: JSON.stringify(body),
        signal,
      });
      if (response.ok) return response.status === 204 ? undefined : response.json();
      const { code, message = response.statusText } = await response.json().catch(() => ({}));
      throw new S2Error({ status: response.status, code, message });
    });
  }
}
