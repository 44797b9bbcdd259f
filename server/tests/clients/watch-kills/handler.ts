// A worker of main.ts, with a handler that logs every record. handler.py is the same.

import { openSync, writeSync } from "node:fs";
import { Client, type Job } from "../../../../packages/typescript/src/index.ts";

const [endpoints, basin = "", results = "", leaseSecs, concurrency] = process.argv.slice(2);
const log = openSync(results, "a");

async function handle({ stream, records }: Job): Promise<void> {
  if (stream.startsWith("s/failing/")) throw new Error("always");
  writeSync(log, records.map(({ body }) => `${stream} ${Buffer.from(body)}\n`).join(""));
}

console.log("listening", endpoints);
const options = { concurrency: Number(concurrency), leaseSecs: Number(leaseSecs) };
await new Client(basin, { endpoints }).work("jobs", handle, options);
