// The rows of cuts.test.js: each kind of response and upload, with a real client.
//
// Like an application, each believes a normal end, and resumes from its last position after an error.

import { setTimeout as sleep } from "node:timers/promises";
import { DurableStream, IdempotentProducer, stream } from "@durable-streams/client";
import { AppendInput, AppendRecord, S2, SeqNumMismatchError } from "@s2-dev/streamstore";
import { BASIN, FULL, python } from "./support.js";

/**
 * @typedef {object} Target A stream behind nginx.
 * @property {string} name
 * @property {string} url
 * @property {string} origin
 * @property {string} secureOrigin
 * @property {string} offset Where the messages begin.
 * @property {Buffer[]} messages What it holds in the end.
 *
 * @typedef {(target: Target) => Promise<() => Promise<Buffer[]>>} Prepare Called before the messages exist. The
 *   function that it returns makes one request at a time, and returns what was delivered.
 */

/** @param {() => Promise<unknown>} attempt */
async function retry(attempt) {
  const deadline = performance.now() + 120_000;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      // A parse error means that a cut body was passed on as complete.
      if (error.code === "PARSE_ERROR" || performance.now() > deadline) throw error;
      await sleep(200);
    }
  }
}

/** @type {(live: false | "long-poll" | "sse") => Prepare} */
const npmRead =
  (live) =>
  async ({ url, offset }) => {
    const backoffOptions = { initialDelay: 200, maxDelay: 200, multiplier: 1 };
    const open = () => stream({ url, offset, live, backoffOptions });
    // This client always catches up first, and makes its live request once that response is consumed.
    const opened = live ? [await open()] : [];
    const delivered = [];
    return () =>
      retry(async () => {
        const response = opened.pop() ?? (await open());
        // Failures also reach the loop below.
        response.closed.catch(() => {});
        const isJson = response.contentType === "application/json";
        if (!live) return (isJson ? await response.json() : [await response.body()]).map((data) => Buffer.from(data));
        await new Promise((resolve, reject) => {
          response.closed.catch(reject);
          response[isJson ? "subscribeJson" : "subscribeBytes"]((batch) => {
            delivered.push(...(batch.items ?? [batch.data]).map((data) => Buffer.from(data)));
            offset = batch.offset;
            if (batch.streamClosed) resolve();
          });
        });
        return delivered;
      });
  };

/** @param {string[]} args */
const printedBy = async (...args) => (await python(...args)).stdout.split("\n").map((hex) => Buffer.from(hex, "hex"));

/** @type {(live: false | "long-poll" | "sse", mode: string) => Prepare} */
const pythonRead =
  (live, mode) =>
  async ({ url, offset, messages }) =>
  () =>
    printedBy("resume", url, live || "", mode, offset, `${Buffer.concat(messages).length}`);

/** @type {(kind: "unary" | "session", compression: string) => Prepare} */
const pythonS2Read =
  (kind, compression) =>
  async ({ secureOrigin, name, messages }) =>
  () =>
    printedBy("resume-s2", secureOrigin, BASIN, name, kind, compression, `${messages.length}`);

/** @type {(target: Target, forceTransport: "fetch" | "s2s", compression?: "gzip") => import("@s2-dev/streamstore").S2Stream} */
function s2Stream({ origin, secureOrigin, name }, forceTransport, compression) {
  const url = forceTransport === "s2s" ? secureOrigin : origin;
  const timeouts = { requestTimeoutMillis: 120_000, connectionTimeoutMillis: 120_000 };
  const s2 = new S2({ accessToken: "local", endpoints: { account: url, basin: url }, compression, ...timeouts });
  return s2.basin(BASIN).stream(name, { forceTransport });
}

/** @type {(kind: "unary" | "session", transport: "fetch" | "s2s", compression?: "gzip") => Prepare} */
const s2Read = (kind, transport, compression) => async (target) => async () => {
  const [source, count, records] = [s2Stream(target, transport, compression), target.messages.length, []];
  const rest = () => ({
    start: { from: { seqNum: records.length } },
    stop: { limits: { count: count - records.length } },
  });
  await retry(async () => {
    if (kind === "session") for await (const record of await source.readSession(rest())) records.push(record);
    else while (records.length < count) records.push(...(await source.read(rest())).records);
  });
  await source.close();
  return records.map(({ body }) => Buffer.from(JSON.parse(body)));
};

/** @param {string} url */
const stored = async (url) => [Buffer.from(await (await stream({ url, live: false })).body())];

/** @type {Prepare} */
const npmProduce =
  async ({ url, messages }) =>
  async () => {
    const producer = new IdempotentProducer(new DurableStream({ url }), "writer", {
      fetch: (...request) =>
        retry(async () => {
          const response = await fetch(...request);
          if (response.status >= 500) throw new Error(await response.text());
          return response;
        }),
    });
    for (const message of messages) producer.append(message);
    await producer.flush();
    return stored(url);
  };

/** @type {(kind: "unary" | "session") => Prepare} */
const s2Append = (kind) => async (target) => async () => {
  const sink = s2Stream(target, kind === "session" ? "s2s" : "fetch");
  const input = AppendInput.create(
    target.messages.map((body) => AppendRecord.bytes({ body })),
    { matchSeqNum: 0 },
  );
  await retry(async () => {
    try {
      if (kind === "unary") return await sink.append(input);
      const session = await sink.appendSession();
      await session.submit(input);
      await session.close();
    } catch (error) {
      if (!(error instanceof SeqNumMismatchError)) throw error;
    }
  });
  await sink.close();
  return stored(target.url);
};

/** @type {[name: string, content: "text" | "json" | "binary" | "later" | "upload", prepare: Prepare][]} */
export const TRANSFERS = [
  ["npm, catch-up", "text", npmRead(false)],
  ["npm, catch-up", "json", npmRead(false)],
  ["npm, catch-up", "binary", npmRead(false)],
  ["npm, long poll", "text", npmRead("long-poll")],
  ["npm, long poll", "json", npmRead("long-poll")],
  ["npm, long poll", "binary", npmRead("long-poll")],
  ["npm, long poll", "later", npmRead("long-poll")],
  ["npm, SSE", "text", npmRead("sse")],
  ["npm, SSE", "json", npmRead("sse")],
  ["npm, SSE", "binary", npmRead("sse")],
  ["npm, SSE", "later", npmRead("sse")],
  ["npm, producer", "upload", npmProduce],
  ["S2 TypeScript, compressed unary read", "json", s2Read("unary", "fetch")],
  ["S2 TypeScript, SSE", "json", s2Read("session", "fetch")],
  ["S2 TypeScript, read session", "json", s2Read("session", "s2s")],
  ["S2 TypeScript, unary append", "upload", s2Append("unary")],
];

if (FULL) {
  TRANSFERS.push(
    ["S2 TypeScript, compressed read session", "json", s2Read("session", "s2s", "gzip")],
    ["Python, catch-up", "text", pythonRead(false, "text")],
    ["Python, catch-up", "json", pythonRead(false, "json")],
    ["Python, catch-up", "binary", pythonRead(false, "bytes")],
    ["Python, long poll", "text", pythonRead("long-poll", "text")],
    ["Python, long poll", "binary", pythonRead("long-poll", "bytes")],
    // This client does not decode binary events.
    ["Python, SSE", "text", pythonRead("sse", "text")],
    ["Python, SSE", "json", pythonRead("sse", "json")],
    ["S2 Python, unary read", "json", pythonS2Read("unary", "NONE")],
    ["S2 Python, compressed unary read", "json", pythonS2Read("unary", "ZSTD")],
    ["S2 Python, read session", "json", pythonS2Read("session", "NONE")],
  );
}

/** Needs a proxy that passes on both directions at once. */
export const APPEND_SESSION = ["S2 TypeScript, append session", "upload", s2Append("session")];
