// Two workers of examples/recipes/workers.py handle every record once while they and the three nodes are killed.
//
//   make watch-kills ARGS="--streams 100000 --writers 1000 --kills 10"
//
// Each round writes its share of the streams, and kills one node and one worker halfway. The other worker finished its
// only list before the round, so it depends on events alone. It must catch up before the next round restarts it.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Cell } from "../../browser/support/cell.js";
import { ServerProcess } from "../../browser/support/process.js";
import { append, BASIN, recordBody } from "./writer.ts";

/** Long enough for a failover and a flush, so that no stream expires unread. */
const TTL_SECONDS = 90;
const STALL_SECONDS = 90;
/** Longer than a lease, so that the other nodes take over. */
const DOWN_MS = 4000;

const { values } = parseArgs({
  options: {
    streams: { type: "string", default: "100000" },
    writers: { type: "string", default: "1000" },
    kills: { type: "string", default: "10" },
  },
});
const [streams, writers, kills] = [Number(values.streams), Number(values.writers), Number(values.kills)];
for (const [name, value] of Object.entries(values)) assert.match(value, /^[1-9]\d*$/, `--${name} must be positive`);
assert.ok(streams >= 100 * kills, "--streams must be at least 100 times --kills");

const cell = new Cell();
const database = join(cell.directory, "results.db");
const db = new DatabaseSync(database, { timeout: 60_000 });
const workers: ServerProcess[] = [];
/** The number of acknowledged records, by stream and in all. */
const tails = new Map<string, number>();
let written = 0;

const report = (text: string): void => console.log(`${process.uptime().toFixed(0).padStart(4)} s  ${text}`);
const handled = (): number => Number(db.prepare("SELECT max(rowid) AS count FROM results").get()?.count);

async function start(): Promise<void> {
  db.exec("PRAGMA journal_mode = WAL; CREATE TABLE results (stream TEXT, body TEXT)");
  await cell.startCluster({ auth: false, args: ["--channels-in-use-min=3", "--housekeeping-interval=20s"] });
  await cell.api.createBasin({ create_stream_on_append: true }, BASIN);
  const body = { stream: "inbox", watch: { prefix: "s/" } };
  await cell.api.request("POST", "/v1/streams", { basin: BASIN, body, headers: { "s2-request-token": "inbox" } });
  const env = { PYTHONPATH: join(import.meta.dirname, "../../../../examples/recipes") };
  for (const index of ["0", "1"]) {
    const args = ["-B", join(import.meta.dirname, "worker.py"), cell.url, BASIN, database, index];
    workers.push(new ServerProcess(process.env.PYTHON ?? "python3", args, env));
  }
  await Promise.all(workers.map((worker) => worker.start()));
}

/** Gives a new stream two records, and an old one another. */
async function write(name: string, onAppend: () => void): Promise<void> {
  if (name.startsWith("s/expiring/")) {
    await cell.api.request("PUT", `/b/${BASIN}/v1/stream/${name}`, { headers: { "stream-ttl": String(TTL_SECONDS) } });
  }
  const tail = tails.get(name);
  for (const seqNum of tail ? [tail] : [0, 1]) {
    await append(cell, name, seqNum);
    tails.set(name, seqNum + 1);
    written++;
    onAppend();
  }
}

/** The round's new streams and 5% of the previous round's. In the first half of the run, 2% have a TTL. */
function namesOf(round: number): string[] {
  const firstOf = (index: number) => Math.floor((streams * index) / kills);
  const names = [];
  for (let number = firstOf(round); number < firstOf(round + 1); number++) {
    if (number % 50 === 0 && round < kills / 2) names.unshift(`s/expiring/${number}`);
    else names.push(`s/kept/${number}`);
    const earlier = number - firstOf(1);
    if (earlier % 20 === 1 && earlier < firstOf(round)) names.push(`s/kept/${earlier}`);
  }
  return names;
}

async function runRound(round: number): Promise<void> {
  const [node, worker] = [cell.nodes[round % 3], workers[round % 2]];
  assert.ok(node && worker);
  const names = namesOf(round);
  const [unwritten, middle, halfway] = [names.values(), written + names.length, Promise.withResolvers<void>()];
  const writeAll = async () => {
    for (const name of unwritten) await write(name, () => written >= middle && halfway.resolve());
  };
  const kill = async () => {
    await halfway.promise;
    assertRunning();
    await Promise.all([node.kill(), worker.kill()]);
    await Promise.all([sleep(DOWN_MS).then(() => node.start()), worker.start()]);
  };
  await Promise.all([kill(), ...Array.from({ length: writers }, writeAll)]);
  report(`round ${round + 1}: killed node ${(round % 3) + 1} and worker ${round % 2}; ${written} records written`);
  await waitForZero("unhandled records", STALL_SECONDS, async () => written - handled());
  await cell.heal();
  report(`round ${round + 1}: all handled`);
}

function assertRunning(): void {
  for (const each of [...cell.nodes, ...workers])
    assert.ok(each.running, `a process exited:\n${each.log.slice(-4000)}`);
}

/** Fails if the count stays the same for that many seconds. */
async function waitForZero(what: string, seconds: number, count: () => Promise<number>): Promise<void> {
  for (let last = 0, changed = 0; ; await sleep(500)) {
    assertRunning();
    const left = await count();
    if (left <= 0) return;
    if (left !== last) [last, changed] = [left, Date.now()];
    assert.ok(Date.now() - changed < seconds * 1000, `still ${left} ${what} after ${seconds} s`);
  }
}

/** A list neither renews a TTL nor deletes an expired stream. */
async function countUnexpired(after = ""): Promise<number> {
  const path = `/v1/streams/inbox/watched?prefix=s/expiring/&start_after=${after}`;
  const page = await cell.api.request("GET", path, { basin: BASIN });
  return page.streams.length + (page.next_start_after ? await countUnexpired(page.next_start_after) : 0);
}

function verifyResults(): void {
  const counts = new Map<string, number>();
  const rows = db.prepare("SELECT stream, body FROM results ORDER BY rowid").all();
  for (const { stream, body } of rows) {
    const seqNum = counts.get(String(stream)) ?? 0;
    assert.equal(body, recordBody(String(stream), seqNum));
    counts.set(String(stream), seqNum + 1);
  }
  for (const [name, tail] of tails) assert.equal(counts.get(name), tail, `wrong number of results for ${name}`);
  assert.equal(counts.size, streams);
}

/** User and system time of this process, and of the children that have ended. */
function cpuSeconds(): number {
  const ticks = readFileSync("/proc/self/stat", "utf8").replace(/.*\) /, "").split(" ").slice(11, 15);
  return ticks.reduce((sum, each) => sum + Number(each), 0) / 100;
}

// Exiting kills the nodes and workers.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
try {
  await start();
  for (let round = 0; round < kills; round++) await runRound(round);
  await waitForZero("idle streams with a TTL", TTL_SECONDS + 180, countUnexpired);
  await Promise.all(workers.map((worker) => worker.kill()));
  verifyResults();
} catch (error) {
  for (const [kind, group] of Object.entries({ node: cell.nodes, worker: workers })) {
    writeFileSync(join(cell.directory, `${kind}s.log`), group.map(({ log }) => log).join("\n---\n"));
  }
  console.error(error, `\nData and logs are in ${cell.directory}`);
  process.exit(1);
}
await cell.stop();
const expired = [...tails.keys()].filter((name) => name.startsWith("s/expiring/")).length;
report(`passed: ${written} records of ${streams} streams handled once and in order; ${expired} idle streams expired`);
report(`${((1000 * cpuSeconds()) / streams).toFixed(1)} CPU seconds per 1,000 streams, for all processes`);
