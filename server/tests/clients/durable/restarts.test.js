// A planned restart fails no request: three nodes behind proxies, and a node under a supervisor.
// All proxies are in front of the same nodes at once, so they share the restarts and the rate.

import { setTimeout as sleep } from "node:timers/promises";
import { AppendInput, AppendRecord, S2 } from "@s2-dev/streamstore";
import { beforeAll, describe, expect, test } from "vitest";
import { ADAPTERS } from "./adapters.js";
import { startDocumentedHaproxy, startHaproxy } from "./haproxy.js";
import { startNginx } from "./nginx.js";
import { BASIN, clusterCommand, eventually, FULL, startCell } from "./support.js";
import { Traffic } from "./traffic.js";

const [ROUNDS, APPENDS_PER_SECOND, WRITERS] = FULL ? [Number(process.env.ROUNDS), 1000, 5] : [1, 100, 1];
/** Without `option redispatch`, HAProxy gives up on a node that refuses connections for three seconds. */
const outlastedHaproxy = ({ status, message, ms }) => status === 503 && message.includes("No server") && ms > 2900;
/** A stopping node keeps idle connections for this long. */
const LAST_CALL_MS = 500;
/** The periods in which a node of the cluster may have closed idle connections. */
const idleCloses = [];
/** The node has closed an idle connection just as HAProxy reused it. HAProxy then closes the client's. */
const metIdleClose = ({ reused, message, at, ms }) =>
  reused &&
  message.includes("socket hang up") &&
  idleCloses.some(({ from, to }) => Date.parse(at) <= to && Date.parse(at) + ms >= from);

/** Starts an answer that goes on until its `isOver` is set. */
function startAnswer(adapter, route) {
  const answer = { sent: [], received: [], isOver: false };
  async function* words() {
    while (!answer.isOver) {
      answer.sent.push(`${answer.sent.length} `);
      yield answer.sent.at(-1);
      await sleep(100);
    }
    answer.isComplete = true;
  }
  async function receive() {
    for await (const word of adapter(route, words())) answer.received.push(word);
  }
  receive()
    .catch((error) => Object.assign(answer, { error }))
    .then(() => Object.assign(answer, { hasEnded: true }));
  return answer;
}

/**
 * Defines the tests of clients that work at each route while `restart` runs ROUNDS times.
 * @param {Record<string, { origin: string, hasHttp2?: boolean, isExcused?: (failure: object) => boolean }>} routes
 * @param {(allProgress: () => Promise<void>) => Promise<void>} restart
 */
function testRestarts(title, routes, restart) {
  const [traffic, answers] = [{}, {}];
  const entries = Object.entries(routes);
  const adaptersOf = ({ isExcused }) => (isExcused ? [] : Object.keys(ADAPTERS));

  /** Waits until every writer has had another append acknowledged. */
  async function allProgress() {
    const progress = () => Object.values(traffic).flatMap((it) => it.progress);
    const before = progress();
    await eventually(() => expect(progress().every((count, index) => count > before[index] + 1)).toBe(true));
  }

  beforeAll(async () => {
    for (const [name, { origin }] of entries) traffic[name] = await Traffic.prepare(origin, WRITERS);
    for (const [name, route] of entries) {
      for (const it of adaptersOf(route)) answers[`${name}: ${it}`] = startAnswer(ADAPTERS[it], route);
    }
    const [all, began] = [Object.values(traffic), performance.now()];
    for (const it of all) it.start(APPENDS_PER_SECOND / all.length);
    try {
      await eventually(() => expect(Object.values(answers).filter((it) => !it.received.length)).toEqual([]));
      await allProgress();
      for (let round = 0; round < ROUNDS; round++) await restart(allProgress);
    } finally {
      for (const answer of Object.values(answers)) answer.isOver = true;
      const seconds = (performance.now() - began) / 1000;
      await Promise.all(all.map((it) => it.stop()));
      const rate = Math.round(all.reduce((sum, it) => sum + it.appends, 0) / seconds);
      const lines = Object.entries(traffic).map(
        ([name, it]) => `  ${name}: ${it.failures.length} of ${it.requests} failed, longest delay ${it.longestMs} ms\n`,
      );
      // Vitest hides the console of tests that pass.
      process.stdout.write(`${ROUNDS} × ${title}, ${rate} appends a second:\n${lines.join("")}`);
    }
  }, ROUNDS * 300_000);

  for (const [name, route] of entries) {
    test(`${name}: no request fails`, () => {
      expect(traffic[name].failures.filter((it) => !route.isExcused?.(it)).slice(0, 10)).toEqual([]);
    });
    test(`${name}: every acknowledged record is stored and read once`, () => traffic[name].expectExactlyOnce());
    test.for(adaptersOf(route))(`${name}: %s delivers every word`, async (adapter) => {
      const answer = answers[`${name}: ${adapter}`];
      await eventually(() => expect(answer.hasEnded).toBe(true));
      expect(answer.error).toBeUndefined();
      expect(answer.received).toEqual(answer.sent);
      expect(answer.isComplete).toBe(true);
    });
  }
}

describe("three nodes", async () => {
  const { cell } = await startCell("three nodes");
  const origins = cell.nodes.map((node) => node.url);
  const routes = {
    "nginx with max_fails=0": await startNginx(origins, "default", "max_fails=0"),
    "nginx as documented": await startNginx(origins, "documented"),
    HAProxy: { ...(await startHaproxy(origins)), isExcused: (it) => outlastedHaproxy(it) || metIdleClose(it) },
    "HAProxy with redispatch": await startHaproxy(origins, "option redispatch", "option http-server-close"),
    "HAProxy as documented": { ...(await startDocumentedHaproxy(origins)), hasHttp2: true },
  };
  testRestarts("a rolling restart", routes, async (allProgress) => {
    for (const node of cell.nodes) {
      await clusterCommand(cell, "status", "--wait");
      const from = Date.now() + LAST_CALL_MS;
      await node.kill("SIGTERM");
      idleCloses.push({ from, to: Date.now() });
      await node.start();
      await allProgress();
    }
  });
});

describe("a supervised node", async () => {
  const { cell, origin } = await startCell("supervised node");
  const [node] = cell.nodes;
  const routes = {
    "no proxy": { origin, hasHttp2: true },
    nginx: await startNginx(origin, "default"),
    HAProxy: await startHaproxy([origin]),
  };
  const starts = () => node.log.match(/^listening /gm).length;
  testRestarts("a restart of a single node", routes, async (allProgress) => {
    const before = starts();
    node.signal("SIGHUP");
    await eventually(() => expect(starts()).toBe(before + 1));
    await allProgress();
    // The writers catch up, so that the next restart meets the full rate.
    if (FULL) await sleep(3000);
  });

  test("S2's SDK keeps reading events although its retries find idle connections to the stopping node", async () => {
    const proxy = routes.HAProxy.origin;
    const basin = new S2({ accessToken: "local", endpoints: { account: proxy, basin: proxy } }).basin(BASIN);
    await basin.streams.create({ stream: "quiet" });
    const stream = basin.stream("quiet", { forceTransport: "fetch" });
    const append = (body) => stream.append(AppendInput.create([AppendRecord.string({ body })]));
    await append("before");
    const records = (await stream.readSession({ start: { from: { seqNum: 0 } } }))[Symbol.asyncIterator]();
    expect((await records.next()).value.body).toBe("before");
    // A reader that is younger than this would outlast the idle connections.
    await sleep(LAST_CALL_MS);
    await Promise.all([1, 2, 3, 4].map(() => stream.checkTail()));
    const before = starts();
    node.signal("SIGHUP");
    await eventually(() => expect(starts()).toBe(before + 1));
    await append("after");
    expect((await records.next()).value.body).toBe("after");
    await records.return();
  });
});
