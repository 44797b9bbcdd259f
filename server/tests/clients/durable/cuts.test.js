// A node behind nginx stops in the middle of each kind of transfer, and clients still get everything exactly once.
//
// A slow client cannot hold a response open, because nginx buffers it. So the node is paused until every request has
// reached its socket, and then nginx is paused until the node has filled the socket of every response.

import { randomBytes, randomUUID } from "node:crypto";
import { DurableStream } from "@durable-streams/client";
import { beforeAll, describe, expect, inject, test } from "vitest";
import { startNginx, WORK } from "./nginx.js";
import { eventually, FULL, MIB, run, startCell } from "./support.js";
import { APPEND_SESSION, TRANSFERS } from "./transfers.js";

// Over TLS, nginx takes a reset for a normal end.
const tls = inject("tls") ? [`--tls-cert=${WORK}/millrace.pem`, `--tls-key=${WORK}/millrace.key`] : [];
const { cell, origin, urlOf } = await startCell("node", ["--stop-timeout=2s", "--long-poll-timeout=50s", ...tls]);
const [node] = cell.nodes;

// Random, so that a compressed response also exceeds the socket buffers.
const lines = (count) => Array.from({ length: count }, () => Buffer.from(`${randomBytes(3000).toString("base64")}\n`));
const BINARY_APPEND = 2.5 * MIB;
const CONTENTS = {
  text: { contentType: "text/plain", messages: lines(800) },
  json: { contentType: "application/json", messages: lines(800) },
  binary: {
    contentType: "application/octet-stream",
    messages: [randomBytes(BINARY_APPEND), randomBytes(BINARY_APPEND)],
  },
  // Written after the restart, so that its readers are cut while they wait.
  later: { contentType: "text/plain", messages: lines(1) },
  // Written by the client under test, within nginx's default limit.
  upload: { contentType: "application/octet-stream", messages: [randomBytes(900_000)] },
};
const WRITTEN_FIRST = ["text", "json", "binary"];

async function write(name, content) {
  const { contentType, messages } = CONTENTS[content];
  const bodies = { json: [JSON.stringify(messages.map(String))], text: [messages.join("")] }[content] ?? messages;
  for (const body of bodies) {
    const response = await fetch(urlOf(name), { method: "POST", headers: { "content-type": contentType }, body });
    expect(response.status).toBe(204);
  }
}

/** The bytes that are queued in each of the node's client connections, at its own end (src) or the other (dst). */
async function sockets(end) {
  const { stdout } = await run("ss", ["-Htn", "state", "established", end, new URL(origin).host]);
  return [...stdout.matchAll(/^(\d+) +(\d+)/gm)].map(([, unread, unsent]) => ({ unread: +unread, unsent: +unsent }));
}

const untilSockets = (count, matches, end = "src") =>
  eventually(async () => expect((await sockets(end)).filter(matches).length).toBeGreaterThanOrEqual(count));

/** Lets the node and nginx take turns for the two round trips of TLS 1.2. Leaves the node paused before the requests. */
async function finishHandshakes(nginx, count) {
  for (let trip = 0; trip < 2; trip++) {
    nginx.child.kill("SIGSTOP");
    node.signal("SIGCONT");
    await untilSockets(count, ({ unread }) => unread > 0, "dst");
    node.signal("SIGSTOP");
    nginx.child.kill("SIGCONT");
    await untilSockets(count, ({ unread }) => unread > 0);
  }
}

const CUTS = {
  SIGKILL: () => node.kill(),
  async SIGTERM(nginx) {
    const exited = node.kill("SIGTERM");
    await eventually(async () => expect((await fetch(`${origin}/readyz`).catch(Response.error)).ok).toBe(false));
    nginx.child.kill("SIGCONT");
    await exited;
  },
  "SIGTERM and stop-timeout": () => node.kill("SIGTERM"),
};

/** Cuts all transfers at once, restarts the node, and returns a promise of each one's deliveries. */
async function cutAll(nginx, transfers, cut) {
  const [prefix, starts] = [randomUUID(), []];
  for (const [, content, prepare] of transfers) {
    const name = `${prefix}/${content === "upload" ? starts.length : content}`;
    const { contentType, messages } = CONTENTS[content];
    // Caches do not keep a page that starts at the beginning.
    const body = ["text", "binary"].includes(content) ? "before the offset" : undefined;
    const { offset } = await (await DurableStream.create({ url: urlOf(name), contentType, body })).head();
    starts.push(await prepare({ ...nginx, name, url: nginx.urlOf(name), offset, messages }));
  }
  for (const content of WRITTEN_FIRST) await write(`${prefix}/${content}`, content);

  node.signal("SIGSTOP");
  const results = starts.map((start) => start());
  // The tests report them.
  for (const result of results) result.catch(() => {});
  try {
    await untilSockets(transfers.length, ({ unread }) => unread > 0);
    if (inject("tls")) await finishHandshakes(nginx, transfers.length);
    nginx.child.kill("SIGSTOP");
    node.signal("SIGCONT");
    const responses = transfers.filter(([, content]) => WRITTEN_FIRST.includes(content));
    await untilSockets(responses.length, ({ unsent }) => unsent > 10_000);
    await cut(nginx);
  } finally {
    node.signal("SIGCONT");
    nginx.child.kill("SIGCONT");
  }

  await cell.heal();
  await write(`${prefix}/later`, "later");
  for (const content of [...WRITTEN_FIRST, "later"])
    await new DurableStream({ url: urlOf(`${prefix}/${content}`) }).close();
  return results;
}

const PROXIES = inject("tls") ? ["default"] : ["default", "caching", "compressing", "documented"];
const SCENARIOS = FULL
  ? PROXIES.flatMap((proxy) => Object.keys(CUTS).map((cut) => [proxy, cut]))
  : [
      ["default", "SIGTERM"],
      ["caching", "SIGKILL"],
    ];

describe.for(SCENARIOS)("%s nginx, %s", async ([configuration, cut]) => {
  const nginx = await startNginx(origin, configuration);
  const transfers = configuration === "documented" ? [...TRANSFERS, APPEND_SESSION] : TRANSFERS;
  let results;
  beforeAll(async () => {
    results = await cutAll(nginx, transfers, CUTS[cut]);
  });

  for (const [index, [name, content]] of transfers.entries()) {
    test(`${name}: ${content}`, { timeout: 130_000 }, async () => {
      const deliveries = await results[index];
      const [actual, expected] = [Buffer.concat(deliveries), Buffer.concat(CONTENTS[content].messages)];
      expect(actual.length).toBe(expected.length);
      expect(actual.equals(expected)).toBe(true);
      if (content === "binary")
        for (const { length } of deliveries) expect(length % BINARY_APPEND, "a split append").toBe(0);
    });
  }
});
