// examples/recipes/watch.mts, which dev/scripts/clients.sh copies beside this file. test_watch.py has the same cases.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { S2 } from "@s2-dev/streamstore";
import { follow } from "./watch.mts";

const { MILLRACE_URL: url, MILLRACE_TOKEN: token } = process.env;
assert.ok(url, "MILLRACE_URL names the node to test: `make clients` starts one");
const s2 = new S2({ accessToken: token, endpoints: { account: url, basin: url }, requestTimeoutMillis: 60_000 });
const PATH = "/watches%2Finbox";

/** By basin: changes the next page, to give the follower a position from before a restore. */
const edits = new Map();
const realFetch = fetch;
globalThis.fetch = async (target, options) => {
  if (!String(target).includes("/watched?")) return realFetch(target, options);
  const response = await realFetch(target.includes("limit=") ? target : `${target}&limit=2`, options);
  const basin = options.headers["s2-basin"];
  const edit = edits.get(basin);
  return edits.delete(basin) ? Response.json({ ...(await response.json()), ...edit }) : response;
};

/** @param {number} idleSeconds */
async function setUp(idleSeconds = 600) {
  const basin = s2.basin(`watch-${randomUUID()}`);
  await s2.basins.create({ basin: basin.name });
  const headers = { authorization: `Bearer ${token}`, "s2-basin": basin.name, "content-type": "application/json" };
  const call = async (method, path, body) => {
    const response = await realFetch(`${url}/v1/streams${path}`, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok || response.status === 416, `${method} ${path}: ${response.status}`);
    return response.text();
  };
  /** Waits until the watch has an event with this text, or has none. */
  const stored = async (text, wanted) => {
    while ((await call("GET", `${PATH}/records?seq_num=0`)).includes(text) !== wanted) await sleep(50);
  };
  const create = async (...names) => {
    for (const stream of names) await call("POST", "", { stream });
    for (const stream of names) await stored(stream, true);
  };
  await call("POST", "", { stream: "watches/inbox", watch: { prefix: "s/" } });
  await stored("epoch", true);
  const updates = follow({ url, token, basin, name: "watches/inbox", idleSeconds });
  const expect = async (...wanted) => {
    for (const each of wanted) {
      const { value } = await updates.next();
      assert.equal(value.stream ?? value, each);
    }
  };
  return { call, stored, create, updates, expect, editNextPage: (edit) => edits.set(basin.name, edit) };
}

describe("following a watch", { concurrency: true, timeout: 60_000 }, () => {
  test("reports a stream that is created between pages", async () => {
    const { create, expect, updates } = await setUp();
    await create("s/b", "s/c &+", "s/d", "s/e", "s/f");
    await expect("reset", "s/b");
    await create("s/a");
    await expect("s/c &+", "s/d", "s/e", "s/f", "listed", "s/a");
    await updates.return();
  });

  test("does not list again after a pause", async () => {
    const { create, expect } = await setUp(2);
    await expect("reset", "listed");
    await Promise.all([expect("s/a"), sleep(2500).then(() => create("s/a"))]);
  });

  for (const [cause, edit, idleSeconds, names] of [
    ["an event of another epoch", { epoch: "old" }, 600, ["s/a"]],
    ["another epoch without an event", { epoch: "old" }, 1, []],
    ["a position beyond the tail", { next_seq_num: 1000 }, 600, []],
  ]) {
    test(`lists again after ${cause}`, async () => {
      const { create, expect, editNextPage } = await setUp(idleSeconds);
      editNextPage(edit);
      await expect("reset", "listed");
      await create(...names);
      await expect("reset", ...names, "listed");
    });
  }

  for (const later of [[], ["s/b"]]) {
    test(`lists again after events expired, with ${later.length} left`, async () => {
      const { call, stored, create, expect } = await setUp(later.length ? 600 : 1);
      await expect("reset", "listed");
      await create("s/a");
      await call("PATCH", PATH, { retention_policy: { age: 1 } });
      await stored("s/a", false);
      await call("PATCH", PATH, { retention_policy: { age: 3600 } });
      await create(...later);
      await expect("reset", "s/a", ...later, "listed");
    });
  }

  test("fails when the watch is deleted", async () => {
    const { call, create, expect, updates } = await setUp();
    await expect("reset", "listed");
    await create("s/a");
    await expect("s/a");
    await Promise.all([assert.rejects(updates.next(), /delet|not found/), call("DELETE", PATH)]);
  });
});
