// What every worker must do: Rust's, `millrace work`, and those of both packages.
//
// A record is a list with an action for each attempt, of which the last one repeats. The handler prints "start STREAM
// ATTEMPT", obeys, and prints "done STREAM ATTEMPT". The actions are "ok", "fail", "hang", and these with seconds:
// "sleep", "block" (without yielding), "alarm" and "retry". "bad-alarm" and "seconds" take seconds for milliseconds.
// "stop" uses the option that stops a worker, and "fork", "cancel" and "turns" are Python's. writers.js has more.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { KEY, LIBRARIES, PACKAGES, until } from "./world.js";

const SHORT = { LEASE: "6" };
/** It may be a part of a claim. */
const isAck = ({ path, body }) => /[\w-]{32}/.test(body) && /(ack|claim)$/i.test(path);

/** Starts a worker that is set up wrongly. It must exit, and leave the work to a good one. */
async function refuses(world, env, message, { attemptsMax = 0 } = {}) {
  for (const name of "abcdefgh") await world.ask(["ok"], name);
  const worker = world.start(env);
  assert.notEqual(await worker.exited(), 0);
  assert.match(worker.output, message);
  const rows = await world.rows();
  assert.deepEqual(new Set(rows.map((it) => it.next)), new Set([0]));
  assert.ok(rows.reduce((sum, it) => sum + it.attempts, 0) <= attemptsMax, JSON.stringify(rows));
}

export default [
  {
    name: "at SIGTERM, a handler that does not finish is handed back without a delay",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["hang"]);
      const worker = world.start();
      await worker.printed(/start/);
      worker.process.kill("SIGTERM");
      assert.equal(await worker.exited(), 0);
      const { next, error, until } = await world.row();
      assert.deepEqual([next, error, until], [0, "the worker stopped", undefined]);
    },
  },
  {
    name: "a handler that always blocks for longer than the lease still succeeds",
    async run(world) {
      await world.ask(["block 7"]);
      const worker = world.start(SHORT);
      await world.acknowledged();
      const most = { python: 1, command: 1 }[world.kind] ?? 3;
      assert.ok(worker.lines("start").length <= most);
    },
  },
  {
    name: "a long handler keeps its lease",
    async run(world) {
      await world.ask(["sleep 8", "hang"]);
      const worker = world.start(SHORT);
      await world.acknowledged();
      assert.deepEqual(worker.lines("start"), ["in/a 1"]);
    },
  },
  {
    name: "another worker takes over from a killed one",
    async run(world) {
      await world.ask(["hang", "ok"]);
      const first = world.start(SHORT);
      await first.printed(/start/);
      first.process.kill("SIGKILL");
      const second = world.start();
      await world.acknowledged();
      assert.deepEqual(second.lines("done"), ["in/a 2"]);
    },
  },
  {
    name: "a frozen worker cannot acknowledge its successor's job",
    async run(world) {
      await world.ask(["sleep 5", "hang"]);
      const first = world.start(SHORT);
      await first.printed(/start/);
      first.process.kill("SIGSTOP");
      await world.start().printed(/start/);
      first.process.kill("SIGCONT");
      await first.printed(/lease/);
      const { next, state } = await world.row();
      assert.deepEqual([next, state], [0, "leased"]);
    },
  },
  {
    name: "a forced seek cancels the handler",
    async run(world) {
      await world.ask(["hang"]);
      const worker = world.start(SHORT);
      await worker.printed(/start/);
      await world.seek(1);
      await worker.printed(/lease has ended/);
      await world.ask(["ok"]);
      await world.acknowledged(2);
    },
  },
  {
    name: "more streams than slots are handled, each once",
    async run(world) {
      const names = [..."abcdefgh"];
      for (const name of names) await world.ask(["ok"], name);
      const worker = world.start();
      await until("all are acknowledged", async () => (await world.rows()).every((it) => it.next === 1));
      await until("all are printed", () => worker.lines("done").length >= names.length);
      assert.deepEqual(
        worker.lines("done").sort(),
        names.map((it) => `in/${it} 1`),
      );
    },
  },
  {
    name: "a failure is stored without its message, which has half an emoji",
    async run(world) {
      await world.ask(["fail", "hang"]);
      await world.start().printed(/start in\/a 2/);
      const { next, attempts, error } = await world.row();
      assert.deepEqual([next, attempts], [0, 1]);
      assert.match(error, /^(the handler failed|exit status: 1|(Value)?Error)$/);
    },
  },
  {
    name: "a handler that hangs times out",
    async run(world) {
      await world.ask(["hang"]);
      world.start({ TIMEOUT: "1" });
      const { next, error } = await world.row((it) => it.attempts > 0);
      assert.equal(next, 0);
      assert.match(error, /timed out/);
    },
  },
  {
    name: "SIGTERM lets the handler finish, and ends the worker",
    async run(world) {
      await world.ask(["sleep 2"]);
      const worker = world.start();
      await worker.printed(/start/);
      worker.process.kill("SIGTERM");
      assert.equal(await worker.exited(), 0);
      assert.deepEqual([(await world.row()).next, worker.lines("done")], [1, ["in/a 1"]]);
    },
  },
  {
    name: "Ctrl-C costs a job one attempt",
    kinds: ["python"],
    async run(world) {
      await world.ask(["hang"]);
      const worker = world.start({ OPTIONS: '{"concurrency": 10}' });
      await worker.printed(/start/);
      await sleep(1000);
      worker.process.kill("SIGINT");
      await worker.exited();
      assert.deepEqual([worker.lines("start").length, (await world.row()).attempts], [1, 1]);
    },
  },
  {
    name: "the program's own handler of SIGTERM ends it, after the job",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["sleep 2"]);
      const worker = world.start({ OWN_HANDLER: "1" });
      await worker.printed(/start/);
      worker.process.kill("SIGTERM");
      assert.deepEqual([await worker.exited(), (await world.row()).next], [7, 1]);
    },
  },
  {
    name: "SIGTERM ends a program that restarts two workers, of which one is busy",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["sleep 3"]);
      const worker = world.start({ RESTARTS: "1" });
      await worker.printed(/start in/);
      worker.process.kill("SIGTERM");
      await worker.printed(/^returned/m);
      await world.ask(["ok"], "b");
      assert.deepEqual([await worker.exited(), worker.lines("start").length], ["SIGTERM", 1]);
    },
  },
  ...Object.entries({ "canceled calls leak no sockets": "cancel", "nobody waits long for a turn": "turns" }).map(
    ([name, action]) => ({
      name,
      kinds: ["python"],
      async run(world) {
        await world.ask([action]);
        world.start();
        assert.equal((await world.row((it) => it.attempts + it.next > 0)).error, null);
      },
    }),
  ),
  {
    name: "the option to stop lets the handler finish, and ends the worker",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["stop, sleep 1"]);
      const worker = world.start({ OPTIONS: world.kind === "python" ? '{"stop": stop}' : "{signal: stop.signal}" });
      assert.deepEqual([await worker.exited(), (await world.row()).next], [0, 1]);
    },
  },
  {
    name: "a handler's child process ends at SIGTERM, and appends as another producer",
    kinds: ["python"],
    async run(world) {
      const [proxy, producers] = [await world.proxy(), new Set()];
      proxy.rule = ({ headers }) => void (headers["producer-id"] && producers.add(headers["producer-id"]));
      await world.durable("PUT", "out");
      await world.ask(["fork"]);
      const worker = world.start({ MILLRACE_ENDPOINTS: proxy.url });
      await world.acknowledged();
      assert.deepEqual([worker.lines("child"), producers.size], [["-15"], 2]);
    },
  },
  ...["lose request", "lose response"].map((verdict) => ({
    name: `an acknowledgement survives "${verdict}"`,
    async run(world) {
      const proxy = await world.proxy();
      const lost = proxy.next(isAck, verdict);
      await world.ask(["ok"]);
      const worker = world.start({ MILLRACE_ENDPOINTS: proxy.url, LEASE: "3600" });
      await Promise.all([world.acknowledged(), lost]);
      assert.deepEqual(worker.lines("start"), ["in/a 1"]);
    },
  })),
  {
    name: "a job and the worker outlive a crash of the node",
    hasOwnNode: true,
    async run(world) {
      await world.ask(["sleep 1"]);
      const worker = world.start();
      await worker.printed(/start/);
      await world.cell.nodes[0].kill();
      await worker.printed(/done/);
      await world.cell.heal();
      await world.acknowledged();
      await world.ask(["ok"]);
      await world.acknowledged(2);
    },
  },
  {
    name: "a revoked token ends the worker",
    async run(world) {
      const scope = { basins: { exact: world.basin }, streams: { prefix: "" }, ops: ["read", "append"] };
      const { id, token } = await world.api.issueToken(scope);
      await world.ask(["ok"]);
      const worker = world.start({ S2_ACCESS_TOKEN: token });
      await world.acknowledged();
      await world.api.revokeToken(id);
      assert.notEqual(await worker.exited(), 0);
      assert.match(worker.output, /token/);
    },
  },
  {
    name: "an alarm gives another job",
    kinds: LIBRARIES,
    async run(world) {
      await world.ask(["alarm 1"]);
      const worker = world.start();
      await until("it has had two jobs", () => worker.lines("done").length === 2);
      assert.equal((await world.row((it) => it.state === "idle" && !it.alarm_at)).attempts, 0);
    },
  },
  {
    name: "an alarm in seconds fails the job",
    kinds: LIBRARIES,
    async run(world) {
      await world.ask(["bad-alarm"]);
      world.start();
      const { next, error } = await world.row((it) => it.attempts > 0);
      assert.deepEqual([next, error], [0, "the handler set an invalid alarm"]);
    },
  },
  {
    name: "a handler chooses its delay, up to an hour",
    kinds: LIBRARIES,
    async run(world) {
      await world.ask(["retry 9000"]);
      world.start();
      const row = await world.row((it) => it.state === "delayed");
      assert.equal(row.until - row.since, 3_600_000);
    },
  },
  ...[
    ["plain", PACKAGES, /async/],
    ["generator", PACKAGES, /async/],
    ["returns_generator", PACKAGES, /generator/],
    ["writes_generator", ["typescript"], /generator/],
    ["without_argument", PACKAGES, /handler must/],
    ["/no/such/program", ["command"], /failed to start/],
  ].map(([HANDLER, kinds, message]) => ({
    name: `the handler "${HANDLER}" ends the worker`,
    kinds,
    run: (world) => refuses(world, { HANDLER }, message, { attemptsMax: 2 }),
  })),
  {
    name: "work that a handler returns without awaiting it is awaited",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["fail"]);
      world.start({ HANDLER: "returns_coroutine" });
      assert.equal((await world.row((it) => it.attempts > 0)).next, 0);
    },
  },
  {
    name: "options that are undefined take their defaults",
    kinds: ["typescript"],
    async run(world) {
      await world.ask(["sleep 1", "hang"]);
      world.start({ OPTIONS: "{ concurrency: undefined, leaseSecs: undefined, timeoutSecs: undefined }" });
      await world.acknowledged();
    },
  },
  ...[
    ["typescript", "{ timeoutSecs: Number(undefined) }"],
    ["typescript", "{ concurrency: 0 }"],
    ["python", "{'timeout': None}"],
    ["python", "{'lease_secs': '30'}"],
  ].map(([kind, OPTIONS]) => ({
    name: `${OPTIONS} is refused`,
    kinds: [kind],
    run: (world) => refuses(world, { OPTIONS }, /must be a positive/),
  })),
  {
    name: "a missing encryption key ends the worker, and costs no attempt",
    config: { stream_cipher: "aegis-256" },
    async run(world) {
      await refuses(world, {}, /encryption.key/i);
      world.start({ S2_ENCRYPTION_KEY: KEY });
      await world.acknowledged();
    },
  },
  {
    name: "streams with another key do not stop a new worker",
    config: { stream_cipher: "aegis-256" },
    async run(world) {
      world.headers["s2-encryption-key"] = `B${KEY.slice(1)}`;
      for (const name of "bcdefghijklmnopqrstuvwxyz") await world.ask(["ok"], name);
      world.headers["s2-encryption-key"] = KEY;
      await world.ask(["ok"]);
      const worker = world.start({ S2_ENCRYPTION_KEY: KEY });
      await until("it is acknowledged", async () => worker.exit || (await world.row()).next === 1);
      assert.equal(worker.exit, undefined);
    },
  },
  {
    name: "a password in an endpoint is refused, and not printed",
    kinds: PACKAGES,
    async run(world) {
      await refuses(world, { MILLRACE_ENDPOINTS: "http://me:hunter2@127.0.0.1:1" }, /password/);
      assert.doesNotMatch(world.children[0].output, /hunter2/);
    },
  },
  {
    name: "a deadline in seconds is not taken as reached",
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["seconds"]);
      await world.start().printed(/not (in )?seconds/);
    },
  },
  {
    name: "no more jobs are claimed while a handler blocks beyond its timeout",
    kinds: ["python"],
    async run(world) {
      await world.ask(["block 3600"]);
      world.start({ TIMEOUT: "1", OPTIONS: '{"concurrency": 1}' });
      await world.row((it) => it.attempts > 0);
      await sleep(4000);
      assert.equal((await world.row()).attempts, 1);
    },
  },
  ...["SIGTERM", "SIGINT"].map((signal) => ({
    name: `${signal} still ends a process that has other work`,
    kinds: PACKAGES,
    async run(world) {
      await world.ask(["ok"]);
      const worker = world.start({ SERVER: "1" });
      await world.acknowledged();
      worker.process.kill(signal);
      assert.equal(await worker.exited(), signal);
    },
  })),
  ...[200, 302, 404, 502].map((status) => ({
    name: `a proxy's HTML page with ${status} is neither a job nor an acknowledgement`,
    async run(world) {
      const proxy = await world.proxy();
      let pages = 0;
      await world.ask(["ok"]);
      proxy.rule = (request) => (isAck(request) || pages > 0) && pages++ < 6 && status;
      const worker = world.start({ MILLRACE_ENDPOINTS: proxy.url, LEASE: "3600" });
      // The other two may take a page for a wrong address, and exit.
      const mayExit = !PACKAGES.includes(world.kind) && status !== 502;
      await until("it is acknowledged", async () => (mayExit && worker.exit) || (await world.row()).next === 1);
      assert.notEqual(worker.exit?.status, 0);
      assert.deepEqual([worker.lines("start"), (await world.row()).attempts], [["in/a 1"], 0]);
    },
  })),
];
