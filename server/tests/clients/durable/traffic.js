// Clients of both protocols that never retry. Each notes its failed requests and goes on, and checks what it reads.

import { randomUUID } from "node:crypto";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";
import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import { expect } from "vitest";
import { BASIN } from "./support.js";

/** Between the requests of a client that reads or creates streams. */
const INTERVAL_MS = 250;
/** Above the minute that a response with events lasts. */
const HANG_MS = 90_000;

/** A client with one request at a time. */
class Client {
  constructor(traffic, origin, keepAlive) {
    Object.assign(this, { traffic, origin, agent: new Agent({ keepAlive }) });
  }

  /** Returns the response if it is a success. */
  async send(method, path, body, headers) {
    const [at, began] = [new Date().toISOString(), performance.now()];
    const options = { method, agent: this.agent, headers: { "content-type": "application/json", ...headers } };
    const sent = request(this.origin + path, { ...options, signal: AbortSignal.timeout(HANG_MS) });
    const response = await new Promise((resolve, reject) => {
      sent.on("response", resolve).on("error", reject).end(JSON.stringify(body));
    })
      .then(async (it) => ({ status: it.statusCode, headers: it.headers, body: await text(it) }))
      .catch((error) => ({ status: 0, body: String(error) }));
    const { traffic } = this;
    const ms = Math.round(performance.now() - began);
    // A live read also waits for its writer.
    if (!path.includes("live=")) traffic.longestMs = Math.max(traffic.longestMs, ms);
    traffic.requests++;
    if (response.status >= 200 && response.status < 300) return response;
    const { status, body: message } = response;
    traffic.failures.push({ at, ms, request: `${method} ${path}`, reused: sent.reusedSocket, status, message });
  }
}

const S2_BASIN = { "s2-basin": BASIN };
/** Ends each stream, so that no duplicate can hide behind the last acknowledged value. */
const LAST = -1;

/** `read` returns the next values and the position after them, or nothing if it fails. */
const PROTOCOLS = {
  durable: {
    start: "-1",
    create: (client, name) => client.send("PUT", `/v1/stream/${name}`),
    append: (client, name, value) =>
      client.send("POST", `/v1/stream/${name}`, value, value === LAST && { "stream-closed": "true" }),
    async read(client, name, offset, waits) {
      const response = await client.send("GET", `/v1/stream/${name}?offset=${offset}${waits ? "&live=long-poll" : ""}`);
      return response && { values: JSON.parse(response.body || "[]"), next: response.headers["stream-next-offset"] };
    },
  },
  s2: {
    start: 0,
    create: (client, name) => client.send("POST", "/v1/streams", { stream: name }, S2_BASIN),
    append: (client, name, value) =>
      client.send("POST", `/v1/streams/${name}/records`, { records: [{ body: String(value) }] }, S2_BASIN),
    async read(client, name, seqNum) {
      const response = await client.send("GET", `/v1/streams/${name}/records?seq_num=${seqNum}`, undefined, S2_BASIN);
      const values = response && JSON.parse(response.body).records.map(({ body }) => Number(body));
      return values && { values, next: seqNum + values.length };
    },
  },
};

/**
 * Follows a stream's events to its end, and returns its values. Like `@tanstack/ai-durable-stream`, it requires every
 * response to end with a control event, and that has a new cursor.
 */
async function followEvents(client, name) {
  const values = [];
  let control = { streamNextOffset: "-1" };
  while (!control.streamClosed) {
    const { streamNextOffset: offset, streamCursor: cursor } = control;
    const response = await client.send(
      "GET",
      `/v1/stream/${name}?offset=${offset}&live=sse${cursor ? `&cursor=${cursor}` : ""}`,
    );
    if (!response) {
      await sleep(INTERVAL_MS);
      continue;
    }
    const events = response.body.split("\n\n").flatMap((event) => {
      const data = [...event.matchAll(/^data:(.*)/gm)].map((line) => line[1]).join("\n");
      return data ? [{ type: /^event: ?(.*)/m.exec(event)[1], data: JSON.parse(data) }] : [];
    });
    expect(events.at(-1)?.type).toBe("control");
    control = events.at(-1).data;
    if (!control.streamClosed) expect(control.streamCursor).not.toBe(cursor);
    values.push(...events.flatMap(({ type, data }) => (type === "data" ? data : [])));
  }
  return values;
}

/** The clients of one origin: both protocols, each on kept and on new connections. */
export class Traffic {
  requests = 0;
  longestMs = 0;
  failures = [];
  /** One for each writer. */
  #streams = [];
  #loops = [];
  #isOver = false;

  /** @param {number} writers For each protocol and kind of connection. */
  static async prepare(origin, writers) {
    const traffic = new Traffic();
    for (const protocol of Object.values(PROTOCOLS)) {
      for (const keepAlive of [true, false]) {
        for (let index = 0; index < writers; index++) {
          const connect = () => new Client(traffic, origin, keepAlive);
          const stream = { protocol, connect, name: randomUUID(), acknowledged: [], hasReaders: index === 0 };
          await protocol.create(connect(), stream.name);
          traffic.#streams.push(stream);
        }
      }
    }
    expect(traffic.failures).toEqual([]);
    traffic.longestMs = 0;
    return traffic;
  }

  get appends() {
    return this.#streams.reduce((sum, { acknowledged }) => sum + acknowledged.length, 0);
  }

  /** The number of acknowledged appends of each writer. */
  get progress() {
    return this.#streams.map(({ acknowledged }) => acknowledged.length);
  }

  start(appendsPerSecond) {
    for (const stream of this.#streams) {
      const { protocol, name, acknowledged } = stream;
      this.#repeat(stream, (1000 * this.#streams.length) / appendsPerSecond, async (client, value) => {
        if (await protocol.append(client, name, value)) acknowledged.push(value);
      });
      if (!stream.hasReaders) continue;
      this.#repeat(stream, INTERVAL_MS, (client) => protocol.create(client, randomUUID()));
      if (protocol === PROTOCOLS.durable) stream.events = followEvents(stream.connect(), name).catch((error) => error);
      stream.readers = (protocol === PROTOCOLS.durable ? [false, true] : [false]).map((waits) => {
        const reader = { values: [], next: protocol.start };
        this.#repeat(stream, INTERVAL_MS, async (client) => {
          // S2's API refuses a read at the tail.
          if (waits || acknowledged.length > reader.values.length) await this.#read(client, stream, reader, waits);
        });
        return reader;
      });
    }
  }

  async stop() {
    this.#isOver = true;
    await Promise.all(this.#loops);
  }

  /** Each stream holds its acknowledged values and no others, in order, and its readers have seen the same. */
  async expectExactlyOnce() {
    for (const stream of this.#streams) {
      const { protocol, acknowledged, readers = [] } = stream;
      const client = stream.connect();
      expect(await protocol.append(client, stream.name, LAST)).toBeDefined();
      for (const reader of [{ values: [], next: protocol.start }, ...readers]) {
        while (reader.values.at(-1) !== LAST) expect(await this.#read(client, stream, reader)).toBeGreaterThan(0);
        expect(reader.values).toEqual([...acknowledged, LAST]);
      }
      if (stream.events) expect(await stream.events).toEqual([...acknowledged, LAST]);
    }
  }

  async #read(client, { protocol, name }, reader, waits) {
    const page = await protocol.read(client, name, reader.next, waits);
    if (!page) return 0;
    reader.values.push(...page.values);
    reader.next = page.next;
    return page.values.length;
  }

  /** Keeps to a schedule, so a client that was delayed catches up. */
  #repeat({ connect }, intervalMs, step) {
    const [client, began] = [connect(), performance.now() + Math.random() * intervalMs];
    const loop = async () => {
      for (let count = 0; !this.#isOver; count++) {
        await sleep(Math.max(0, began + count * intervalMs - performance.now()));
        // If this process was stalled, it first notices the connections that were closed meanwhile.
        await setImmediate();
        await step(client, count);
      }
    };
    this.#loops.push(loop());
  }
}
