// HTTP/2 clients that note the outcome of every append. Unlike an SDK, they never send a record twice.

import { once } from "node:events";
import { connect } from "node:http2";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, onTestFinished, vi } from "vitest";
import { uniqueName } from "../../../browser/support/api.js";
import { readAll } from "./account.js";

/** The codes that guarantee this for an append (docs/reference/errors.md). */
const NOT_APPLIED = ["hot_server", "server_draining", "unavailable"];
const UNKNOWN = ["other", "disconnected"];
const IN_FLIGHT = 16;
const PAUSE_MS = 10;
const S2S = { "content-type": "s2s/proto" };

class Refusal extends Error {
  constructor({ code, message }) {
    super(message);
    this.code = code;
  }
}

/** The values of a field, in a protobuf message that has only varints and length-delimited fields. */
function field(bytes, number) {
  let at = 0;
  const varint = () => (bytes[at] < 128 ? bytes[at++] : bytes[at++] - 128 + 128 * varint());
  const values = [];
  while (at < bytes.length) {
    const [tag, value] = [varint(), varint()];
    if (tag >> 3 === number) values.push(tag & 7 ? bytes.subarray(at, at + value) : value);
    if (tag & 7) at += value;
  }
  return values;
}

/** An S2S frame with one record of less than 126 bytes. */
const frame = (body) =>
  Buffer.from([0, 0, body.length + 5, 0, 0x0a, body.length + 2, 0x1a, body.length, ...Buffer.from(body)]);

async function accepted(request) {
  const [head] = await Promise.race([once(request, "response"), once(request, "close")]);
  if (!head) throw new Error("closed without a response");
  if (head[":status"] !== 200) throw new Refusal(await json(request));
  return request;
}

/** The messages of a session, which always ends in an error. */
async function* messages(request) {
  let bytes = Buffer.alloc(0);
  for await (const chunk of await accepted(request)) {
    bytes = Buffer.concat([bytes, chunk]);
    while (bytes.length > 3 && bytes.length >= 3 + bytes.readUIntBE(0, 3)) {
      const end = 3 + bytes.readUIntBE(0, 3);
      if (bytes[3] & 0x80) throw new Refusal(JSON.parse(bytes.subarray(6, end)));
      yield bytes.subarray(4, end);
      bytes = bytes.subarray(end);
    }
  }
  throw new Error("ended without a terminal frame");
}

/** Uses a stream in the basin of location `owner`, through location `via`. */
class Client {
  /** Pairs of a sequence number and a body, which were acknowledged or read. */
  confirmed = [];
  /** The code and message of each failure, and the bodies that it left unacknowledged. */
  failures = [];
  #pending = [];
  #sent = 0;
  #isStopped = false;
  #connection;
  #running;

  /** @param {"unary" | "session" | "follower"} kind */
  constructor(kind, via, owner, stream, token) {
    Object.assign(this, { kind, via, owner, stream, token, name: `${kind} to ${owner.name} via ${via.name}` });
    this.#running = this.#run();
  }

  async stop() {
    this.#isStopped = true;
    this.#connection.destroy(new Error("stopped"));
    await this.#running;
  }

  async #run() {
    while (!this.#isStopped) {
      this.#connection = connect(this.via.origin).on("error", () => {});
      try {
        await once(this.#connection, "connect");
        await this[this.kind]();
      } catch (error) {
        const code = error instanceof Refusal ? error.code : "disconnected";
        this.failures.push({ code, message: error.message, bodies: this.#pending.splice(0) });
      }
      this.#connection.destroy();
      await sleep(200);
    }
  }

  #request(method, headers, query = "") {
    const target = { ":method": method, ":path": `/v1/streams/${this.stream}/records${query}` };
    const access = { authorization: `Bearer ${this.token}`, "s2-basin": this.owner.basin };
    return this.#connection.request({ ...target, ...access, ...headers }).on("error", () => {});
  }

  #nextBody() {
    this.#pending.push(`${this.name} #${this.#sent++}`);
    return this.#pending.at(-1);
  }

  async unary() {
    for (;;) {
      const request = this.#request("POST", { "content-type": "application/json" });
      request.end(JSON.stringify({ records: [{ body: this.#nextBody() }] }));
      const { start } = await json(await accepted(request));
      this.confirmed.push([start.seq_num, this.#pending.shift()]);
      await sleep(PAUSE_MS);
    }
  }

  async session() {
    const request = this.#request("POST", S2S);
    const send = () => request.writable && this.#pending.length < IN_FLIGHT && request.write(frame(this.#nextBody()));
    const timer = setInterval(send, PAUSE_MS);
    try {
      send();
      for await (const ack of messages(request)) {
        this.confirmed.push([field(field(ack, 1)[0], 1)[0] ?? 0, this.#pending.shift()]);
      }
    } finally {
      clearInterval(timer);
    }
  }

  async follower() {
    for await (const batch of messages(this.#request("GET", S2S, `?seq_num=${this.confirmed.length}`))) {
      for (const record of field(batch, 1)) this.confirmed.push([this.confirmed.length, String(field(record, 4)[0])]);
    }
  }
}

/** Waits until `count` has grown by `more` for each of the clients. */
async function grows(some, more, count) {
  const goals = some.map((client) => count(client) + more);
  const stalled = () => some.filter((client, index) => count(client) < goals[index]);
  const check = () => expect(stalled().map(({ name, failures }) => [name, failures.at(-1)])).toEqual([]);
  await vi.waitFor(check, { timeout: 120_000 });
}
export const served = (some) => grows(some, 40, ({ confirmed }) => confirmed.length);
export const refused = (some, code = "hot_server") =>
  grows(some, 1, ({ failures }) => failures.filter((failure) => failure.code === code).length);

const stop = (clients) => Promise.all(clients.map((client) => client.stop()));

/** Starts each kind of client through each location, on a new stream in each one's basin. */
export async function startLoad(locations) {
  const stream = uniqueName("load");
  const all = { prefix: "" };
  for (const { api, basin } of locations) await api.createStream(basin, stream);
  const { token } = await locations[0].api.issueToken({ basins: all, streams: all, ops: ["append", "read"] });
  const clients = ["unary", "session", "follower"].flatMap((kind) =>
    locations.flatMap((via) => locations.map((owner) => new Client(kind, via, owner, stream, token))),
  );
  onTestFinished(() => stop(clients));
  await served(clients);
  return clients;
}

/** Stops the clients, checks every record, and prints the outcomes of the appends. */
export async function checkLoad(name, locations, clients) {
  await stop(clients);
  for (const owner of locations) {
    const stored = (await readAll(owner.api, owner.basin, clients[0].stream)).map(({ body }) => body);
    const own = clients.filter((client) => client.owner === owner);
    expect([...violations(stored, own)]).toEqual([]);
  }
  const counts = { acknowledged: 0 };
  for (const { confirmed, failures } of clients.filter(({ kind }) => kind !== "follower")) {
    counts.acknowledged += confirmed.length;
    for (const { code, bodies } of failures) counts[code] = (counts[code] ?? 0) + bodies.length;
  }
  process.stderr.write(`${name}: ${JSON.stringify(counts)}\n`);
}

/** Compares the bodies in a stream with the notes of all its clients. */
export function* violations(stored, clients) {
  const present = new Set(stored);
  if (present.size < stored.length) yield "a record is doubled";
  for (const { name, confirmed, failures } of clients) {
    for (const [index, [seqNum, body]] of confirmed.entries()) {
      if (stored[seqNum] !== body) yield `${name}: lost ${body} at ${seqNum}`;
      if (index > 0 && seqNum <= confirmed[index - 1][0]) yield `${name}: reordered ${body}`;
    }
    for (const { code, message, bodies } of failures.filter(({ code }) => !UNKNOWN.includes(code))) {
      if (!NOT_APPLIED.includes(code)) yield `${name}: unexpected ${code}: ${message}`;
      if (bodies.some((body) => present.has(body))) yield `${name}: applied despite ${code}: ${message}`;
    }
  }
}
