// The TypeScript package's worker of scenarios.js, which describes the records that its handler obeys. CALLS=1 serves
// calls.js.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { runInThisContext } from "node:vm";
import { Client, Retry } from "../../../../packages/typescript/src/index.ts";

const { env } = process;
const client = Client.fromEnv(env.BASIN, { timeoutSecs: Number(env.CALL_TIMEOUT ?? 60) });
globalThis.stop = new AbortController();

const write = (job, verb, count) =>
  job.writer("out", async (out) => {
    for (let number = out.values.length; number < count; number++) {
      if (verb === "burst") {
        out.write([number, `${'é😀"'.repeat(700)}\ud83d`]);
      } else if (verb === "listen") {
        setImmediate(() => out.write(number));
        await sleep(5);
      } else if (verb === "step") {
        while ((await client.read("steps")).length <= number) await sleep(20);
        await out.write(number);
        await out.flush();
      } else {
        await out.write(number);
        await sleep(5);
      }
    }
    await out.close();
    console.log("closed");
  });

const chatter = (job) =>
  job.writer("out", async (out) => {
    let isFlushed = false;
    const again = () => isFlushed || setImmediate(again, out.write(0));
    again();
    await out.flush();
    isFlushed = true;
  });

async function handle(job) {
  console.log(`start ${job.stream} ${job.attempt}`);
  for (const actions of job.values) {
    for (const action of actions[Math.min(job.attempt, actions.length) - 1].split(", ")) {
      const [verb, text] = action.split(" ");
      const number = Number(text);
      if (verb === "fail") throw Object.assign(new Error(`private ${"😀".repeat(300)}\ud83d`), { name: "\ud83d" });
      // This must not count as success.
      if (verb === "hang") return once(job.signal, "abort");
      if (verb === "chatter") await chatter(job);
      if (verb === "stop") globalThis.stop.abort();
      if (verb === "sleep") await sleep(number * 1000);
      if (verb === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, number * 1000);
      if (verb === "alarm") assert.ok(!job.reached(job.now + number * 1000));
      if (verb === "bad-alarm") job.alarm(Date.now() / 1000);
      if (verb === "seconds") job.reached(Date.now() / 1000 + 3600);
      if (verb === "retry") throw new Retry(number);
      if (verb === "burst") write(job, verb, number);
      if (verb === "forget") await sleep(1000, void write(job, verb, number));
      if (["write", "listen", "step"].includes(verb)) await write(job, verb, number);
    }
  }
  console.log(`done ${job.stream} ${job.attempt}`);
}

async function* generator() {}

const handlers = {
  handle,
  generator,
  plain: (job) => void handle(job),
  returns_generator: async () => generator(),
  writes_generator: (job) => client.create("out").then(() => job.writer("out", generator)),
  returns_coroutine: (job) => handle(job),
};

if (env.CALLS) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, args, options] = JSON.parse(line);
    const call = async () => {
      if (name === "close") return client.close(...args);
      if (name !== "follow") return client[name](...args, options);
      for await (const value of client.follow(...args)) console.log(`value ${JSON.stringify(value)}`);
    };
    const result = await call().then(
      (value) => ({ value: value ?? null }),
      (error) => ({ error: String(error) }),
    );
    console.log(`result ${JSON.stringify(result)}`);
  }
} else {
  const options = { concurrency: 2, leaseSecs: Number(env.LEASE), timeoutSecs: Number(env.TIMEOUT) };
  if (env.SERVER) setInterval(() => {}, 1000);
  if (env.LOGS_REJECTIONS) process.on("unhandledRejection", console.error);
  const more = runInThisContext(`(${env.OPTIONS ?? "{}"})`);
  if (env.OWN_HANDLER) process.once("SIGTERM", () => setTimeout(process.exit, 10_000, 7));
  const work = async () => {
    do {
      await client.work("jobs", handlers[env.HANDLER ?? "handle"], { ...options, ...more });
      console.log("returned");
    } while (env.RESTARTS);
  };
  await Promise.all([work(), env.RESTARTS && work()]);
}
