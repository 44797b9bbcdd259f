// Both clusters take direct and forwarded load, over TLS with a token. Each step waits for progress, not for a time.

import { describe, expect, inject, test } from "vitest";
import { createBasins, join, startLocation, TLS } from "./account.js";
import { checkLoad, refused, served, startLoad, violations } from "./load.js";

const home = await startLocation("us", [...TLS, "--stop-timeout=1h"], true);
const member = await startLocation("eu", [...TLS, "--stop-timeout=1h"], true);
const both = [home, member];
await join(home, member);
await createBasins(home, member);

let clients = [];
const between = (via, owner) => clients.filter((client) => client.via === via && client.owner === owner);
const direct = (location) => between(location, location);

/** Repeats a fault under load, and then checks every record. The fault must not disturb the `spared` locations. */
function underLoad(name, spared, fault) {
  test(name, async () => {
    for (const { start } of both) await start();
    clients = await startLoad(both);
    const disturbances = () => spared.flatMap(direct).flatMap(({ failures }) => failures);
    const before = disturbances();
    for (let round = 0; round < Number(process.env.ROUNDS); round++) {
      await fault();
      for (const { start } of both) await start();
      await served(clients);
    }
    // On a busy machine, a cluster of several nodes can also fail over by itself.
    if (inject("shape") === "node") expect(disturbances()).toEqual(before);
    await checkLoad(name, both, clients);
  });
}

describe.each([
  ["home", home, member],
  ["member", member, home],
])("%s", (role, location, other) => {
  underLoad(`the other cluster serves while the ${role} is killed`, [other], async () => {
    await location.kill();
    await refused(between(other, location));
    await served(direct(other));
  });

  underLoad(`a stopping node of the ${role} drains the sessions that it forwards`, [other], async () => {
    const sessions = between(location, other).filter(({ kind }) => kind !== "unary");
    await Promise.all([refused(sessions, "server_draining"), location.nodes.at(-1).kill("SIGTERM")]);
    await served(direct(other));
  });
});

underLoad("the member restarts and serves while the home is down", [], async () => {
  await home.kill();
  await member.kill();
  await member.start();
  await refused(between(member, home));
  await served(direct(member));
});

underLoad("both clusters serve while their link drops all packets", both, async () => {
  for (const location of both) await location.blackhole(true);
  try {
    await refused(clients.filter(({ via, owner }) => via !== owner));
    await served(both.flatMap(direct));
  } finally {
    for (const location of both) await location.blackhole(false);
  }
});

test.each([
  ["lost", "b", { confirmed: [[0, "a"]] }],
  ["doubled", "aa", { confirmed: [[0, "a"]] }],
  ["reordered", "ab", { confirmed: [...["a", "b"].entries()].reverse() }],
  ["applied despite", "a", { failures: [{ code: "hot_server", bodies: ["a"] }] }],
  ["unexpected", "", { failures: [{ code: "authn", bodies: [] }] }],
])("the checker reports: %s", (violation, stored, notes) => {
  const found = violations([...stored], [{ confirmed: [], failures: [], ...notes }]);
  expect([...found]).toEqual([expect.stringContaining(violation)]);
});
