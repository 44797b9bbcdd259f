// Four workers of the Python and TypeScript packages handle every record in order, while they and the three nodes are killed and suspended.
//
//   make watch-kills ARGS="--streams 100000 --writers 1000 --kills 20"
//
// Each round writes its share of the streams, and kills or suspends one node and one worker halfway. Ten streams always
// fail. A consumer of a watch lists once, and must learn of all records from events. No alarm may be lost or early.

import assert from "node:assert/strict";
import { openSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Cell } from "../../browser/support/cell.js";
import { ServerProcess } from "../../browser/support/process.js";
import { Alarms } from "./alarms.ts";
import { followWatch } from "./watch.js";
import { append, BASIN, recordBody } from "./writer.ts";

/** Long enough for a failover and a flush, so that no stream expires unread. */
const TTL_SECONDS = 90;
const STALL_SECONDS = 90;
/** Longer than a node's lease, so that the other nodes take over. */
const DOWN_MS = 4000;
const LEASE_SECONDS = 10;
/** Streams that each worker handles at once. */
const CONCURRENCY = 32;
const ALARMS_PER_ROUND = 200;
const FAILING = Array.from({ length: 10 }, (_, number) => `s/failing/${number}`);

const { values } = parseArgs({
  options: {
    streams: { type: "string", default: "100000" },
    writers: { type: "string", default: "1000" },
    kills: { type: "string", default: "20" },
  },
});
const [streams, writers, kills] = [Number(values.streams), Number(values.writers), Number(values.kills)];
for (const [name, value] of Object.entries(values)) assert.match(value, /^[1-9]\d*$/, `--${name} must be positive`);
assert.ok(streams >= 100 * kills, "--streams must be at least 100 times --kills");

const cell = new Cell();
const alarms = new Alarms(cell);
const results = join(cell.directory, "results.txt");
const resultsFile = openSync(results, "a+");
const workers: ServerProcess[] = [];
/** The number of records by stream: acknowledged to the writer, handled, and reported by the watch. */
const [tails, handled, reported] = [new Map<string, number>(), new Map<string, number>(), new Map<string, number>()];
let [written, repeats, lists, partial] = [0, 0, 0, ""];

const report = (text: string): void => console.log(`${process.uptime().toFixed(0).padStart(4)} s  ${text}`);
const request = (method: string, path: string, body?: object, headers = {}) =>
  cell.api.request(method, `/v1/streams${path}`, { basin: BASIN, body, headers });

async function start(): Promise<void> {
  await cell.startCluster({ auth: false, args: ["--channels-in-use-min=3", "--housekeeping-interval=20s"] });
  await cell.api.createBasin({ create_stream_on_append: true }, BASIN);
  await request("POST", "", { stream: "inbox", watch: { prefix: "s/" } }, { "s2-request-token": "inbox" });
  const queue = { prefix: "s/", max_attempts: 5 };
  await request("POST", "", { stream: "jobs", queue }, { "s2-request-token": "jobs" });
  const { path } = await request("POST", "/inbox/read-links", { expires_in_secs: 86_400 });
  followWatch({
    getPage: (query) => request("GET", `/inbox/watched?${new URLSearchParams(query)}`),
    getLink: async () => ({ urls: cell.nodes.map(({ url }) => url + path) }),
    onReset: () => lists++,
    onState: ({ stream, tail }) => reported.set(stream, Math.max(tail, reported.get(stream) ?? 0)),
    onStatus: () => {},
  });
  const env = { PYTHONPATH: join(import.meta.dirname, "../../../../packages/python"), PYTHONDONTWRITEBYTECODE: "1" };
  for (let index = 0; index < 4; index++) {
    const [program, file] =
      index % 2 ? [process.env.PYTHON ?? "python3", "handler.py"] : [process.execPath, "handler.ts"];
    const args = [
      join(import.meta.dirname, file),
      cell.nodes.map(({ url }) => url).join(),
      BASIN,
      results,
      LEASE_SECONDS,
      CONCURRENCY,
    ];
    workers.push(new ServerProcess(program, args.map(String), env));
  }
  await Promise.all(workers.map((worker) => worker.start()));
  await alarms.start();
  await Promise.all(FAILING.map((name) => append(cell, name, 0)));
}

/** Reads the new results. A record may be handled again, but never before the one in front of it. */
function readResults(): void {
  const lines = (partial + readFileSync(resultsFile, "utf8")).split("\n");
  partial = lines.pop() ?? "";
  for (const line of lines) {
    const [name = "", , seqNum] = line.split(" ");
    const next = handled.get(name) ?? 0;
    assert.equal(line, `${name} ${recordBody(name, Number(seqNum))}`);
    assert.ok(Number(seqNum) <= next, `${name}: record ${seqNum} is handled before record ${next}`);
    if (Number(seqNum) === next) handled.set(name, next + 1);
    else repeats++;
  }
}

/** The number of acknowledged records that `counts` lacks. A watch may not report the last ones of an expired stream. */
function missingIn(counts: Map<string, number>, prefix: string): number {
  let missing = 0;
  for (const [name, tail] of tails) if (name.startsWith(prefix)) missing += Math.max(0, tail - (counts.get(name) ?? 0));
  return missing;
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
  const [node, worker] = [cell.nodes[round % 3], workers[round % 4]];
  assert.ok(node && worker);
  const names = namesOf(round);
  const [unwritten, middle, halfway] = [names.values(), written + names.length, Promise.withResolvers<void>()];
  const writeAll = async () => {
    for (const name of unwritten) await write(name, () => written >= middle && halfway.resolve());
  };
  const suspends = round % 5 >= 3;
  const disturb = async (process: ServerProcess, ms: number) => {
    await halfway.promise;
    assert.ok(process.running, `a process exited:\n${process.log.slice(-4000)}`);
    await (suspends ? process.signal("SIGSTOP") : process.kill());
    await sleep(ms);
    await (suspends ? process.signal("SIGCONT") : process.start());
  };
  const faults = [disturb(node, DOWN_MS), disturb(worker, suspends ? (LEASE_SECONDS + 2) * 1000 : 0)];
  await Promise.all([...faults, alarms.add(ALARMS_PER_ROUND), ...Array.from({ length: writers }, writeAll)]);
  const fault = `${suspends ? "suspended" : "killed"} node ${(round % 3) + 1} and worker ${round % 4}`;
  report(`round ${round + 1}: ${fault}; ${written} records written`);
  await waitForZero("unhandled records", STALL_SECONDS, async () => {
    readResults();
    return missingIn(handled, "s/");
  });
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
  const page = await request("GET", `/inbox/watched?prefix=s/expiring/&start_after=${after}`);
  return page.streams.length + (page.next_start_after ? await countUnexpired(page.next_start_after) : 0);
}

async function verifyEnd(): Promise<void> {
  await waitForZero("streams with work", STALL_SECONDS, async () => {
    const { counts } = await request("GET", "/jobs/watched?limit=1");
    return counts.ready + counts.leased + counts.delayed;
  });
  const parked: { stream: string }[] = (await request("GET", "/jobs/watched?state=parked")).streams;
  assert.deepEqual(parked.map(({ stream }) => stream).sort(), FAILING);
  readResults();
  assert.deepEqual(handled, tails);
  assert.equal(handled.size, streams);
  await waitForZero("unreported records", STALL_SECONDS, async () => missingIn(reported, "s/kept/"));
  assert.equal(lists, 1, "the watch has lost events or changed its epoch");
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
  await waitForZero("alarms", STALL_SECONDS, async () => alarms.pending.size);
  await verifyEnd();
  await Promise.all(workers.map((worker) => worker.kill()));
} catch (error) {
  for (const [kind, group] of Object.entries({ node: cell.nodes, worker: workers })) {
    writeFileSync(join(cell.directory, `${kind}s.log`), group.map(({ log }) => log).join("\n---\n"));
  }
  console.error(error, `\nData and logs are in ${cell.directory}`);
  process.exit(1);
}
await cell.stop();
const expired = [...tails.keys()].filter((name) => name.startsWith("s/expiring/")).length;
report(`passed: ${written} records of ${streams} streams handled in order, ${repeats} of them again`);
const delaysMs = alarms.delaysMs.toSorted((one, other) => one - other);
report(`${delaysMs.length} alarms fired, none early, and ${delaysMs[delaysMs.length >> 1]} ms late at the median`);
report(`${FAILING.length} failing streams are parked, and ${expired} idle streams expired`);
report(`${((1000 * cpuSeconds()) / streams).toFixed(1)} CPU seconds per 1,000 streams, for all processes`);
// The consumer of the watch never ends.
process.exit(0);
