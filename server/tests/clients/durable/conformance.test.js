// The protocol's own suite, without its optional tests of subscriptions.

import { runConformanceTests } from "@durable-streams/server-conformance-tests";
import { beforeAll, expect, inject, test } from "vitest";
import { basinsByLocation, forwardedBy, join, startLocation } from "./locations/account.js";
import { startNginx } from "./nginx.js";
import { BASIN, startCell } from "./support.js";

const CORE_AND_FORK_TESTS = 332;
/** These tests sleep or give up after a fixed time, with margins as short as 100 ms. */
const TIMED = /TTL|[Ee]xpir|[Ll]ong-?[Pp]oll|SSE|sse-/;

const isForwarded = inject("shape") === "forwarded";
const cell = await (isForwarded ? startLocation("us") : startCell(inject("shape")));
if (isForwarded) {
  const member = await startLocation("eu");
  await join(cell, member);
  // The default basin is created in the cluster that first needs it.
  await member.api.request("PUT", "/v1/stream/first");
}
const { origin } = inject("proxy") ? await startNginx(cell.origin, inject("proxy")) : cell;
const testsIn = (task) => task.tasks?.flatMap(testsIn) ?? [task];

// biome-ignore lint/correctness/noEmptyPattern: Vitest requires a pattern here.
beforeAll(({}, file) => {
  const timed = testsIn(file).filter((task) => TIMED.test(task.fullTestName));
  for (const task of timed) task.retry = Number(process.env.TIMING_RETRIES);
});

runConformanceTests({ baseUrl: origin });

test("every core and fork test ran and passed", ({ task }) => {
  const passed = testsIn(task.file).filter(({ result }) => result?.state === "pass");
  for (const { name, result } of passed) {
    if (result.retryCount) process.stderr.write(`passed only on a retry: ${name}: ${result.errors[0].message}\n`);
  }
  expect(passed.length).toBe(CORE_AND_FORK_TESTS);
});

if (isForwarded) {
  test("the home has forwarded the tests to the member", async () => {
    expect(await basinsByLocation(cell)).toEqual({ us: [], eu: [BASIN] });
    expect(await forwardedBy(cell)).toBeGreaterThan(CORE_AND_FORK_TESTS);
  });
}
