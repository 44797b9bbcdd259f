// S2's TypeScript SDK against a node, as its users have it. `make clients` starts the node.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, describe, test } from "node:test";
import {
  AppendInput,
  AppendRecord,
  BatchTransform,
  FencingTokenMismatchError,
  Producer,
  RangeNotSatisfiableError,
  S2,
  S2Error,
  SeqNumMismatchError,
} from "@s2-dev/streamstore";

const MIB = 1024 * 1024;

const node = process.env.MILLRACE_URL;
// Without endpoints the SDK would turn to S2's own service.
assert.ok(node, "MILLRACE_URL names the node to test: `make clients` starts one");
const token = process.env.MILLRACE_TOKEN;
// After its default timeout of 5 s, the SDK would append again on a busy machine.
const s2 = new S2({ accessToken: token, endpoints: { account: node, basin: node }, requestTimeoutMillis: 60_000 });
const name = `typescript-${randomUUID().slice(0, 13)}`;
const basin = s2.basin(name);

const record = (body) => AppendRecord.string({ body });
const batch = (bodies, conditions) => AppendInput.create(bodies.map(record), conditions);
const fromStart = { start: { from: { seqNum: 0 } } };

async function all(items) {
  const collected = [];
  for await (const item of items) collected.push(item);
  return collected;
}

/** Rejects instead of waiting for ever. */
async function within(seconds, promise) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`nothing within ${seconds} s`)), seconds * 1000);
  });
  return Promise.race([promise, late]).finally(() => clearTimeout(timer));
}

/** Calls `use` with a session that follows the stream from its start, and with what gives its next bodies. */
async function following(stream, use) {
  const stop = new AbortController();
  const session = await stream.readSession(fromStart, { signal: stop.signal });
  const records = session[Symbol.asyncIterator]();
  const bodies = async (count) => {
    const read = [];
    while (read.length < count) read.push((await within(10, records.next())).value.body);
    return read;
  };
  return use(session, bodies).finally(() => stop.abort());
}

before(() => s2.basins.create({ basin: name, config: { createStreamOnAppend: true } }));

test("basins", async () => {
  const config = { createStreamOnAppend: true };
  assert.equal((await s2.basins.ensure({ basin: name, config })).result, "noop");
  assert.deepEqual((await s2.basins.list({ prefix: name })).basins.map((basin) => basin.name), [name]);
  const other = `${name}-other`;
  await s2.basins.create({ basin: other });
  await s2.basins.reconfigure({ basin: other, createStreamOnRead: true });
  assert.equal((await s2.basins.getConfig({ basin: other })).createStreamOnRead, true);
  await s2.basins.delete({ basin: other });
  const left = await all(s2.basins.listAll({ prefix: name }));
  assert.deepEqual(left.map((basin) => basin.name), [name]);
});

test("streams", async () => {
  const config = { retentionPolicy: { ageSecs: 3600 } };
  for (const stream of ["a/1", "a/2", "a/3"]) await basin.streams.create({ stream, config });
  const listed = await all(basin.streams.listAll({ prefix: "a/", limit: 2 }));
  assert.deepEqual(listed.map((stream) => stream.name), ["a/1", "a/2", "a/3"]);
  await basin.streams.reconfigure({ stream: "a/1", retentionPolicy: { infinite: {} } });
  assert.ok("infinite" in (await basin.streams.getConfig({ stream: "a/1" })).retentionPolicy);
  assert.equal((await basin.streams.ensure({ stream: "a/1", config })).result, "updated");
  await basin.streams.delete({ stream: "a/2" });
  const left = await basin.streams.list({ prefix: "a/" });
  assert.deepEqual(left.streams.filter((stream) => !stream.deletedAt).map((stream) => stream.name), ["a/1", "a/3"]);
});

test("errors have the types of the SDK", async () => {
  const stream = basin.stream("errors");
  await stream.append(batch(["a"]));
  await assert.rejects(stream.append(batch(["b"], { matchSeqNum: 7 })), (error) => {
    return error instanceof SeqNumMismatchError && error.expectedSeqNum === 1;
  });
  await stream.append(AppendInput.create([AppendRecord.fence("mine")]));
  await assert.rejects(stream.append(batch(["b"], { fencingToken: "yours" })), (error) => {
    return error instanceof FencingTokenMismatchError && error.expectedFencingToken === "mine";
  });
  await assert.rejects(stream.read({ start: { from: { seqNum: 9 } } }), RangeNotSatisfiableError);
  await assert.rejects(basin.stream("missing").checkTail(), (error) => {
    return error instanceof S2Error && error.status === 404 && error.code === "stream_not_found";
  });
  await assert.rejects(basin.streams.create({ stream: "errors" }), (error) => {
    return error instanceof S2Error && error.status === 409 && error.code === "resource_already_exists";
  });
});

const refusedWith = (code) => (error) => error instanceof S2Error && error.code === code;

test("access tokens", async () => {
  const scope = { basins: { exact: name }, streams: { prefix: "tenant/" }, opGroups: { stream: { read: true, write: true } } };
  const expiresAt = new Date(Date.now() + 3_600_000);
  const issued = await s2.accessTokens.issue({ id: name, scope, expiresAt, autoPrefixStreams: true });
  const [listed] = (await s2.accessTokens.list({ prefix: name })).accessTokens;
  assert.deepEqual([listed.expiresAt, listed.autoPrefixStreams], [expiresAt, true]);
  const tenant = new S2({ accessToken: issued.accessToken, endpoints: { account: node, basin: node } });
  await tenant.basin(name).stream("x").append(batch(["a"]));
  assert.equal((await basin.stream("tenant/x").checkTail()).tail.seqNum, 1);
  await assert.rejects(tenant.basins.list(), refusedWith("permission_denied"));
  await s2.accessTokens.revoke({ id: name });
  await assert.rejects(tenant.basin(name).stream("x").checkTail(), refusedWith("authn"));
});

test("encryption", async () => {
  for (const streamCipher of ["aegis-256", "aes-256-gcm"]) {
    const basinName = `${name}-${streamCipher}`;
    await s2.basins.create({ basin: basinName, config: { streamCipher, createStreamOnAppend: true } });
    const open = (fill, forceTransport) =>
      s2.basin(basinName).stream("s", { encryptionKey: new Uint8Array(32).fill(fill), forceTransport });
    await open(1).append(batch(["secret"]));
    const read = await open(1).read(fromStart);
    assert.deepEqual(read.records.map((record) => record.body), ["secret"]);
    await assert.rejects(open(2).read(fromStart), refusedWith("decryption_failed"));
    for (const forceTransport of ["s2s", "fetch"]) {
      const wrong = open(2, forceTransport);
      const read = async () => all(await wrong.readSession(fromStart));
      // From server-sent events the SDK takes the whole error as its text.
      const isRefusal = ({ code, message }) => `${code} ${message}`.includes("decryption_failed");
      await assert.rejects(within(10, read()), isRefusal);
      await wrong.close();
    }
  }
});

test("locations and usage", async () => {
  const [locations, location] = [await s2.locations.list(), await s2.locations.getDefault()];
  assert.equal(locations.length, Number(process.env.CLUSTERS ?? 1));
  assert.deepEqual(locations.find(({ name }) => name === location.name), location);
  const [start, end] = [Date.now() - 3_600_000, Date.now() + 30_000];
  const usage = await s2.metrics.account({ set: "account-ops", start, end });
  assert.ok(usage.values.length > 0);
});

// HTTP/2, as in Node, and `fetch` with server-sent events, as in browsers.
for (const forceTransport of ["s2s", "fetch"]) {
  describe(`over ${forceTransport}`, () => {
    const handles = [];
    const open = (what) => {
      const stream = basin.stream(`${forceTransport}/${what}`, { forceTransport });
      handles.push(stream);
      return stream;
    };
    after(() => Promise.all(handles.map((stream) => stream.close())));

    test("append and read", async () => {
      const stream = open("unary");
      const ack = await stream.append(batch(["a", "b", "c"]));
      assert.deepEqual([ack.start.seqNum, ack.end.seqNum, ack.tail.seqNum], [0, 3, 3]);
      const read = await stream.read({ start: { from: { seqNum: 1 } }, stop: { limits: { count: 1 } } });
      assert.deepEqual(read.records.map(({ seqNum, body }) => [seqNum, body]), [[1, "b"]]);
      assert.equal((await stream.checkTail()).tail.seqNum, 3);
    });

    test("append session", async () => {
      const session = await open("session").appendSession();
      const tickets = [];
      for (let number = 0; number < 100; number++) tickets.push(await session.submit(batch([`${number}`, "-"])));
      const acks = await Promise.all(tickets.map((ticket) => ticket.ack()));
      assert.deepEqual(acks.map((ack) => ack.start.seqNum), Array.from(acks, (_, at) => 2 * at));
      await session.close();
    });

    test("producer", async () => {
      const producer = new Producer(new BatchTransform(), await open("producer").appendSession());
      const tickets = [];
      for (let number = 0; number < 1200; number++) tickets.push(await producer.submit(record("x")));
      const acks = await Promise.all(tickets.map((ticket) => ticket.ack()));
      assert.deepEqual(acks.map((ack) => ack.seqNum()), Array.from(acks, (_, at) => at));
      await producer.close();
    });

    test("follower, which is caught up when it has read everything", async () => {
      const stream = open("follower");
      await stream.append(batch(["0", "1"]));
      await following(stream, async (session, bodies) => {
        assert.deepEqual(await bodies(2), ["0", "1"]);
        const next = bodies(2);
        // At once: the first heartbeat that comes by the clock comes after five seconds.
        assert.equal((await within(4, session.caughtUp())).seqNum, 2);
        assert.ok(session.isCaughtUp());
        await stream.append(batch(["2", "3"]));
        assert.deepEqual(await next, ["2", "3"]);
      });
    });

    // What packages for resumable answers of language models do: a writer claims the stream with a fence, readers follow
    // to the fence that ends the answer, and a trim of everything comes with it. A short answer is in that one batch.
    test("a short answer reaches its reader whole", async () => {
      const stream = open("answer");
      await stream.append(AppendInput.create([AppendRecord.fence("writer")], { fencingToken: "", matchSeqNum: 0 }));
      await following(stream, async (_, bodies) => {
        assert.deepEqual(await bodies(1), ["writer"]);
        const transform = new BatchTransform({ lingerDurationMillis: 5000, fencingToken: "writer", matchSeqNum: 1 });
        const producer = new Producer(transform, await stream.appendSession());
        const last = [AppendRecord.fence("end"), AppendRecord.trim(Number.MAX_SAFE_INTEGER)];
        for (const part of [record("Hello"), record(", "), record("world"), ...last]) await producer.submit(part);
        await producer.close();
        assert.deepEqual(await bodies(4), ["Hello", ", ", "world", "end"]);
      });
    });

    test("sessions end with a closed stream", async () => {
      const stream = open("closed");
      const toEnd = async (session) => (await within(10, all(session))).map(({ seqNum }) => seqNum);
      const read = async (input) => toEnd(await stream.readSession(input));
      await stream.append(batch(["a"]));
      const follower = await stream.readSession(fromStart);
      const followed = toEnd(follower);
      await within(10, follower.caughtUp());
      const close = AppendRecord.string({ body: "", headers: [["", "close"]] });
      await stream.append(AppendInput.create([record("b"), close]));
      assert.deepEqual(await followed, [0, 1, 2]);
      assert.deepEqual(await read(fromStart), [0, 1, 2]);
      assert.deepEqual(await read({ ...fromStart, ignoreCommandRecords: true }), [0, 1]);
      assert.deepEqual(await read({ start: { from: { tailOffset: 0 } } }), []);
      await assert.rejects(stream.append(batch(["c"])), refusedWith("invalid"));
      await stream.append(AppendInput.create([AppendRecord.trim(3)]));
      assert.deepEqual(await read(fromStart), [3]);
    });

    test("a mebibyte of Cyrillic", async () => {
      const stream = open("cyrillic");
      const text = "Щ".repeat((MIB - 8) / 2);
      const full = batch([text]);
      assert.equal(full.meteredBytes, MIB);
      await stream.append(full);
      const session = await stream.appendSession();
      await (await session.submit(full)).ack();
      await session.close();
      assert.ok((await stream.read(fromStart)).records[0].body === text);
      const read = await stream.readSession({ ...fromStart, stop: { limits: { count: 2 } } });
      assert.ok((await all(read)).every(({ body }) => body === text));
    });
  });
}
