// A worker of main.ts: the TypeScript example, with a handler that logs every record. handler.py is the same.

import { openSync, writeSync } from "node:fs";
import { type Job, work } from "../../../../examples/queue/worker.mts";

const [url = "", basin = "", results = "", leaseSecs, concurrency] = process.argv.slice(2);
const log = openSync(results, "a");

async function handle({ stream, records }: Job): Promise<void> {
  if (stream.startsWith("s/failing/")) throw new Error("always");
  writeSync(log, records.map(({ body }) => `${stream} ${body}\n`).join(""));
}

for (let count = 0; count < Number(concurrency); count++) {
  work({ url, basin, name: "jobs", leaseSecs: Number(leaseSecs) }, handle);
}
console.log("listening", url);
