// The packages' writers. These actions write the numbers below COUNT to `out`, after those that it has, and close it:
//
//   write COUNT   one every 5 ms
//   listen COUNT  the same from a listener in TypeScript, and from a TaskGroup in Python
//   forget COUNT  the same, but the handler only sleeps meanwhile
//   step COUNT    each one when `steps` has more values than that, and flushes it
//   burst COUNT   with 5 kB of text each, and without awaiting anything that can be left out
//
// "chatter" flushes while another task keeps writing.

import assert from "node:assert/strict";
import { until } from "./world.js";

const numbers = (count) => Array.from({ length: count }, (_, number) => number);
const isBatch = ({ path, body }) => path.endsWith("/out/records") && body.includes("match_seq_num");
const isFence = ({ body }) => body.includes('"fence"');
const step = (world) => world.durable("POST", "steps", [0]);
const hasWritten = (world, count) => until(`${count} are written`, async () => (await written(world)).length >= count);
const written = (world) => world.durable("GET", "out");

async function begin(world, actions, env) {
  await Promise.all(["out", "steps"].map((name) => world.durable("PUT", name)));
  await world.ask(actions);
  return world.start(env);
}

async function isExact(world, count) {
  await world.acknowledged();
  assert.deepEqual(await written(world), numbers(count));
  const head = await world.api.fetch("HEAD", `/b/${world.basin}/v1/stream/out`);
  assert.equal(head.headers.get("stream-closed"), "true");
}

export default [
  {
    name: "a writer continues after a killed one",
    async run(world) {
      const first = await begin(world, ["write 1000"], { LEASE: "6" });
      await hasWritten(world, 10);
      first.process.kill("SIGKILL");
      world.start();
      await isExact(world, 1000);
    },
  },
  {
    name: "a writer takes over from one that keeps writing",
    async run(world) {
      const proxy = await world.proxy();
      // Between any two steps of a takeover, the predecessor writes again if it can.
      proxy.rule = (request) => !isBatch(request) && new Promise((resolve) => setTimeout(resolve, 100));
      const first = await begin(world, ["write 100000"], { LEASE: "3600", OPTIONS: '{"concurrency": 1}' });
      await hasWritten(world, 10);
      const second = world.start({ MILLRACE_ENDPOINTS: proxy.url });
      first.process.kill("SIGTERM");
      await world.seek();
      await first.printed(/another writer has taken over/);
      await hasWritten(world, (await written(world)).length + 50);
      const values = await written(world);
      assert.deepEqual([values, second.lines("start").length], [numbers(values.length), 1]);
    },
  },
  {
    name: "a predecessor whose fence is late writes nothing",
    async run(world) {
      const [proxy, late] = [await world.proxy(), Promise.withResolvers()];
      let fences = 0;
      proxy.rule = (request) => isFence(request) && ++fences && late.promise;
      const env = { MILLRACE_ENDPOINTS: proxy.url, LEASE: "3600", OPTIONS: '{"concurrency": 1}' };
      const first = await begin(world, ["step 3"], env);
      await until("the fence is held", () => fences);
      world.start();
      await Promise.all([world.seek(), step(world)]);
      await hasWritten(world, 1);
      late.resolve();
      await first.printed(/the lease has ended/);
      await Promise.all([step(world), step(world)]);
      await isExact(world, 3);
    },
  },
  {
    name: "each value is stored once, whatever happens to requests and responses",
    async run(world) {
      const [proxy, verdicts] = [await world.proxy(), ["lose response", "lose request", 200, undefined]];
      let requests = 0;
      proxy.rule = (request) => (isBatch(request) || isFence(request)) && verdicts[requests++ % 4];
      const worker = await begin(world, ["write 300"], { MILLRACE_ENDPOINTS: proxy.url });
      await isExact(world, 300);
      assert.deepEqual(worker.lines("start"), ["in/a 1"]);
    },
  },
  ...["write 100", "step 3", "burst 500"].map((action) => ({
    name: `"${action}" sends only the batches that it waits for, while the turn of the others does not come`,
    kinds: ["python"],
    async run(world) {
      const proxy = await world.proxy();
      let batches = 0;
      proxy.rule = (request) => void (isBatch(request) && batches++);
      await begin(world, [action], { MILLRACE_ENDPOINTS: proxy.url, GAP_SECS: "3600" });
      for (const _ of "123") await step(world);
      await world.acknowledged();
      assert.equal((await written(world)).length, Number(action.split(" ")[1]));
      assert.ok(action !== "write 100" || batches === 2, `${batches} batches`);
    },
  })),
  {
    name: "a flush does not wait for later values",
    async run(world) {
      await begin(world, ["chatter"]);
      await world.acknowledged();
    },
  },
  {
    name: "a close whose response is lost succeeds",
    async run(world) {
      const proxy = await world.proxy();
      const lost = proxy.next(({ body }) => body.includes('"close"'), "lose response");
      const worker = await begin(world, ["write 0"], { MILLRACE_ENDPOINTS: proxy.url });
      await Promise.all([isExact(world, 0), lost, worker.printed(/^closed/m)]);
    },
  },
  {
    name: "an equal value of another writer is not taken for its own, but a trim is passed",
    async run(world) {
      const worker = await begin(world, ["step 3", "hang"]);
      await step(world);
      await hasWritten(world, 1);
      await world.command("out", "trim", "\0".repeat(8));
      await step(world);
      await hasWritten(world, 2);
      await world.durable("POST", "out", [2]);
      await step(world);
      await worker.printed(/another writer has taken over or changed/);
      assert.deepEqual([await written(world), (await world.row()).next], [numbers(3), 0]);
    },
  },
  ...[["write"], ["write", ["canceled"]], ["listen"]].map(([verb, last]) => ({
    name: `closing the stream${last ? " with a value" : ""} during "${verb}" ends the writer, and the job succeeds`,
    async run(world) {
      const worker = await begin(world, [`${verb} ${verb === "listen" ? 1000 : 100000}`, "hang"]);
      await hasWritten(world, 10);
      await world.durable("POST", "out", last, { "stream-closed": "true" });
      await world.acknowledged();
      assert.doesNotMatch(worker.output, /^closed/m);
    },
  })),
  {
    name: "a job that is retried after its answer was finished succeeds",
    async run(world) {
      const proxy = await world.proxy();
      let fences = 0;
      proxy.rule = (request) => void (isFence(request) && fences++);
      await begin(world, ["write 5, fail", "write 9", "hang"], { MILLRACE_ENDPOINTS: proxy.url });
      await isExact(world, 5);
      assert.equal(fences, 1, "a quota would refuse another");
    },
  },
  {
    name: "a writer that fails without being awaited fails the job",
    kinds: ["typescript"],
    async run(world) {
      await world.ask(["forget 1"]);
      world.start({ LOGS_REJECTIONS: "1" });
      assert.equal((await world.row((it) => it.attempts + it.next > 0)).error, "Gone");
    },
  },
  {
    name: "a writer does not continue from values whose start is trimmed",
    async run(world) {
      await world.durable("PUT", "out", [0, 1, 2]);
      await world.command("out", "trim", `${"\0".repeat(7)}\x02`);
      await world.ask(["write 5"]);
      world.start();
      assert.equal((await world.row((it) => it.attempts + it.next > 0)).error, "Gone");
    },
  },
  {
    name: "a writer does not create a missing stream",
    async run(world) {
      await world.ask(["write 1"]);
      world.start();
      assert.equal((await world.row((it) => it.attempts > 0)).error, "Gone");
      assert.deepEqual((await world.request("GET", "/v1/streams?prefix=out")).streams, []);
    },
  },
  {
    name: "megabytes of writes that nobody awaits are stored before the acknowledgement",
    config: { stream_cipher: "aegis-256" },
    async run(world) {
      await begin(world, ["burst 1500"], { S2_ENCRYPTION_KEY: world.headers["s2-encryption-key"] });
      await world.acknowledged();
      const expected = numbers(1500).map((number) => [number, `${'é😀"'.repeat(700)}\ud83d`]);
      assert.ok(JSON.stringify(await written(world)) === JSON.stringify(expected));
    },
  },
];
