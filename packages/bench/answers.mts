// The TypeScript worker of dev/bench/answers.py. It prints each answer's start and lag in milliseconds.

import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Job } from "../typescript/src/index.ts";

const streams = Client.fromEnv(process.argv[2] ?? "");
const [count = 0, turns = 0, tokens = 0, seconds = 0] = process.argv.slice(3).map(Number);
const [finished, stop] = [new Set<number>(), new AbortController()];

async function handle(job: Job<number>): Promise<void> {
  for (const number of job.values) {
    const claimed = performance.now();
    let began = 0;
    await job.writer(`answers/${number}`, async (out) => {
      began = performance.now();
      for (let token = 0; token < tokens; token++) {
        const left = began + (1000 * seconds * (token + 1)) / tokens - performance.now();
        if (left > 0) await sleep(left);
        await out.write(token);
      }
      await out.close();
    });
    console.log(`${began - claimed} ${performance.now() - began - 1000 * seconds}`);
    if (finished.add(number).size === count * turns) stop.abort();
  }
}

async function ask(chat: number): Promise<void> {
  await sleep((1000 * seconds * chat) / count);
  await streams.create(`chats/${chat}`);
  for (let turn = 0; turn < turns; turn++) await streams.append(`chats/${chat}`, chat * turns + turn);
}

const working = streams.work("jobs", handle, { concurrency: count, signal: stop.signal });
await Promise.all([working, ...Array.from({ length: count }, (_, chat) => ask(chat))]);
