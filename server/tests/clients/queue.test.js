// examples/queue/worker.mts, which dev/scripts/clients.sh copies beside this file. test_queue.py has the same cases.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { syncBuiltinESMExports } from "node:module";
import { describe, test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { work } from "./worker.mts";

const { MILLRACE_URL: url, MILLRACE_TOKEN: token } = process.env;
assert.ok(url, "MILLRACE_URL names the node to test: `make clients` starts one");

/** Runs a worker until its handler calls `stop`. */
async function workOn(handle) {
  const basin = `queue-${randomUUID()}`;
  const headers = { authorization: `Bearer ${token}`, "s2-basin": basin, "content-type": "application/json" };
  const call = async (method, path, body) => {
    const response = await fetch(`${url}/v1${path}`, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok, `${method} ${path}: ${response.status}`);
    return JSON.parse((await response.text()) || "null");
  };
  await call("POST", "/basins", { basin, config: { create_stream_on_append: true } });
  await call("POST", "/streams", { stream: "a/jobs", queue: { prefix: "events" } });
  await call("POST", "/streams/events/records", { records: [{ body: "first" }] });
  await new Promise((resolve) => {
    const stop = () => new Promise(() => resolve());
    work({ url, token, basin, name: "a/jobs", leaseSecs: 6 }, (job, lost) => handle({ job, lost, call, stop }));
  });
}

// It replaces the timers and `fetch`, so it runs before the other workers, which never end.
test("a hung extension is retried, and the lease is lost only when it ends", async (t) => {
  t.mock.timers.enable({ apis: ["Date", "setTimeout"] });
  syncBuiltinESMExports();
  t.after(() => {
    t.mock.timers.reset();
    syncBuiltinESMExports();
  });
  t.mock.method(AbortSignal, "timeout", (ms) => {
    const timeout = new AbortController();
    setTimeout(() => timeout.abort(new DOMException("timed out", "TimeoutError")), ms);
    return timeout.signal;
  });
  const sent = [];
  // Only the claim and the second extension are answered.
  t.mock.method(globalThis, "fetch", async (url, { signal }) => {
    if (url.endsWith("/claim") || sent.push(Date.now()) === 2) return { status: 200, text: async () => "{}" };
    await once(signal, "abort");
    throw signal.reason;
  });
  let lost;
  work({ url: "http://127.0.0.1:9", basin: "basin", name: "jobs", leaseSecs: 30 }, (_, signal) => {
    lost = signal;
    return new Promise(() => {});
  });
  while (!lost?.aborted && Date.now() < 60_000) {
    t.mock.timers.tick(100);
    await nextTurn();
  }
  // The extended lease counts from the first attempt.
  assert.ok(Math.abs(Date.now() - (sent[0] + 30_000)) <= 500, `lost at ${Date.now()}, after requests at ${sent}`);
  assert.ok(sent[4] - sent[3] > sent[3] - sent[2] + 1000, `it waits longer after a timeout: ${sent}`);
});

describe("a queue's worker", { concurrency: true, timeout: 60_000 }, () => {
  test("retries a failure, and keeps the lease of a long handler", async () => {
    const seen = [];
    await workOn(async ({ job, call, stop }) => {
      seen.push([job.attempt, ...job.records.map((record) => record.body)]);
      if (seen.length === 1) throw new RangeError("no");
      if (seen.length === 3) return stop();
      await sleep(7000);
      const { streams } = await call("GET", "/streams/a%2Fjobs/watched");
      seen[1].push(streams[0].error, await call("POST", "/streams/a%2Fjobs/claim", { wait: 0 }));
      await call("POST", "/streams/events/records", { records: [{ body: "second" }] });
    });
    assert.deepEqual(seen, [
      [1, "first"],
      [2, "first", "RangeError", null],
      [1, "second"],
    ]);
  });

  test("tells the handler that its lease is lost", async () => {
    let reason;
    await workOn(async ({ lost, call, stop }) => {
      await Promise.all([once(lost, "abort"), call("DELETE", "/streams/events")]);
      reason = lost.reason;
      return stop();
    });
    assert.match(String(reason), /lease_lost/);
  });
});
