// Both clusters take direct and forwarded load, over TLS with a token. Each step waits for progress, not for a time.

import { describe, expect, inject, onTestFinished, test, vi } from "vitest";
import { uniqueName } from "../../../browser/support/api.js";
import { basinsByLocation, join, readAll, startLocation } from "./account.js";
import { Client, violations } from "./load.js";

const pem = process.env.NODE_EXTRA_CA_CERTS;
const tls = [`--tls-cert=${pem}`, `--tls-key=${pem.replace(/pem$/, "key")}`, `--location-ca=${pem}`];
const home = await startLocation("us", [...tls, "--stop-timeout=1h"], true);
const member = await startLocation("eu", [...tls, "--stop-timeout=1h"], true);
const both = [home, member];
await join(home, member);
for (const location of both) {
  location.basin = `basin-in-${location.name}`;
  await home.api.request("PUT", `/v1/basins/${location.basin}`, { body: { location: location.name } });
}
expect(await basinsByLocation(home)).toEqual({ us: [home.basin], eu: [member.basin] });

let clients = [];
const between = (via, owner) => clients.filter((client) => client.via === via && client.owner === owner);
const direct = (location) => between(location, location);

/** Waits until `count` has grown by `more` for each of the clients. */
async function grows(some, more, count) {
  const goals = some.map((client) => count(client) + more);
  const stalled = () => some.filter((client, index) => count(client) < goals[index]);
  const check = () => expect(stalled().map(({ name, failures }) => [name, failures.at(-1)])).toEqual([]);
  await vi.waitFor(check, { timeout: 120_000 });
}
const served = (some) => grows(some, 40, ({ confirmed }) => confirmed.length);
const refused = (some, code = "hot_server") =>
  grows(some, 1, ({ failures }) => failures.filter((failure) => failure.code === code).length);

/** Repeats a fault under load, and then checks every record. The fault must not disturb the `spared` locations. */
function underLoad(name, spared, fault) {
  test(name, async () => {
    const stream = uniqueName("load");
    const all = { prefix: "" };
    for (const { start } of both) await start();
    for (const { api, basin } of both) await api.createStream(basin, stream);
    const { token } = await home.api.issueToken({ basins: all, streams: all, ops: ["append", "read"] });
    clients = ["unary", "session", "follower"].flatMap((kind) =>
      both.flatMap((via) => both.map((owner) => new Client(kind, via, owner, stream, token))),
    );
    const stop = () => Promise.all(clients.map((client) => client.stop()));
    onTestFinished(stop);
    await served(clients);
    const disturbances = () => spared.flatMap(direct).flatMap(({ failures }) => failures);
    const before = disturbances();
    for (let round = 0; round < Number(process.env.ROUNDS); round++) {
      await fault();
      for (const { start } of both) await start();
      await served(clients);
    }
    // On a busy machine, a cluster of several nodes can also fail over by itself.
    if (inject("shape") === "node") expect(disturbances()).toEqual(before);
    await stop();

    for (const owner of both) {
      const stored = (await readAll(owner.api, owner.basin, stream)).map(({ body }) => body);
      const own = clients.filter((client) => client.owner === owner);
      expect([...violations(stored, own)]).toEqual([]);
    }
    const counts = { acknowledged: 0 };
    for (const { confirmed, failures } of clients.filter(({ kind }) => kind !== "follower")) {
      counts.acknowledged += confirmed.length;
      for (const { code, bodies } of failures) counts[code] = (counts[code] ?? 0) + bodies.length;
    }
    process.stderr.write(`${name}: ${JSON.stringify(counts)}\n`);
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
