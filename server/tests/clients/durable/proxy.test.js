// Caching, reconnection, uploads and S2's SDKs behind nginx. Cuts in the middle of a response are in cuts.test.js.

import { once } from "node:events";
import { connect } from "node:net";
import { DurableStream, stream } from "@durable-streams/client";
import { describe, expect, onTestFinished, test } from "vitest";
import { startDocumentedHaproxy } from "./haproxy.js";
import { startNginx } from "./nginx.js";
import { eventually, FULL, MIB, run, startCell } from "./support.js";

const node = await startCell("node");
const caching = await startNginx(node.origin, "caching");
const documented = await startNginx(node.origin, "documented");
const contentType = "application/json";

/** Catches up on one message, and then gets `message` by a long poll. Also returns the URL of that poll. */
async function follow(url, message, headers) {
  const [messages, requests] = [[], []];
  const response = await stream({
    url,
    headers,
    live: "long-poll",
    fetch(target, request) {
      requests.push(target);
      return fetch(target, request);
    },
  });
  await new DurableStream({ url, contentType }).append(JSON.stringify(message));
  for await (const item of response.jsonStream()) if (messages.push(item) === 2) break;
  return { messages, poll: requests[1] };
}

test.for([
  ["a long poll", "HIT", {}],
  ["no answer to Authorization", "MISS", { authorization: "Bearer for-a-gateway" }],
])("the cache keeps %s", async ([, status, headers]) => {
  const { url } = await DurableStream.create({ url: documented.urlOf(status), contentType, body: '["first"]' });
  const { poll } = await follow(url, "message", headers);
  const again = await fetch(poll);
  expect([again.headers.get("x-cache"), await again.json()]).toEqual([status, ["message"]]);
});

test.for([
  ["stream", { body: '["question"]' }],
  ["fork", { headers: { "stream-forked-from": "/v1/stream/chat" } }],
])("a recreated %s gets no messages of its predecessor from the cache", async ([name, options]) => {
  await DurableStream.create({ url: caching.urlOf("chat"), contentType, body: '["question"]' });
  for (const answer of ["first answer", "second answer"]) {
    const handle = await DurableStream.create({ url: caching.urlOf(name), contentType, ...options });
    expect((await follow(handle.url, answer)).messages).toEqual(["question", answer]);
    await handle.delete();
  }
});

test("the cache keeps a compressed page apart from the plain one", async () => {
  const { url } = await DurableStream.create({ url: caching.urlOf("gzip"), contentType, body: '["first"]' });
  const message = "word ".repeat(1000);
  const { poll } = await follow(url, message, { "accept-encoding": "gzip" });
  for (const [accepted, ...expected] of [
    ["gzip", "HIT", "gzip"],
    ["identity", "MISS", null],
    ["identity", "HIT", null],
  ]) {
    const again = await fetch(poll, { headers: { "accept-encoding": accepted } });
    expect([again.headers.get("x-cache"), again.headers.get("content-encoding")]).toEqual(expected);
    expect(await again.json()).toEqual([message]);
  }
});

test("an EventSource repeats nothing when it reconnects, and stops at the end", async () => {
  const handle = await DurableStream.create({ url: node.urlOf("events"), contentType, body: '["first"]' });
  const [source, received] = [new EventSource(`${caching.urlOf("events")}?offset=-1&live=sse`), []];
  onTestFinished(() => source.close());
  source.addEventListener("data", ({ data }) => received.push(...JSON.parse(data)));
  // A 502 would stop it for good, so nginx is paused until the node is back.
  await once(source, "control");
  caching.child.kill("SIGSTOP");
  await node.cell.nodes[0].kill("SIGTERM");
  await node.cell.heal();
  await handle.close({ body: '"second"' });
  caching.child.kill("SIGCONT");
  await eventually(() => expect(source.readyState === EventSource.CLOSED || received.length > 2).toBe(true));
  expect(received).toEqual(["first", "second"]);
});

describe.for([
  ["buffered", caching, 413],
  ["unbuffered", documented, 204],
])("%s uploads", ([name, nginx, largeStatus]) => {
  test.for([
    ["length", "Content-Length: 100\r\n\r\nhalf"],
    ["chunks", "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"],
  ])("store nothing if the client leaves halfway (%s)", async ([framing, rest]) => {
    const handle = await DurableStream.create({ url: nginx.urlOf(`${name}-${framing}`), contentType: "text/plain" });
    const { hostname, port, pathname } = new URL(handle.url);
    const socket = connect(port, hostname).resume();
    socket.write(`POST ${pathname} HTTP/1.1\r\nHost: ${hostname}\r\nContent-Type: text/plain\r\n${rest}`);
    await handle.append("before ");
    await once(socket.end(), "close");
    await handle.append("after");
    expect(await (await fetch(handle.url)).text()).toBe("before after");
  });

  test(`get ${largeStatus} above 1 MiB`, async () => {
    const { url } = await DurableStream.create({ url: nginx.urlOf(`${name}-large`), contentType: "text/plain" });
    expect((await fetch(url, { method: "POST", body: "x".repeat(MIB + 1) })).status).toBe(largeStatus);
  });
});

if (FULL) {
  describe.for([
    ["nginx", (origin) => startNginx(origin, "documented")],
    ["HAProxy", (origin) => startDocumentedHaproxy([origin])],
  ])("the tests of S2's SDKs pass behind %s as documented", async ([, startProxy]) => {
    const { cell, origin } = await startCell("node", ["--housekeeping-interval=1s"], true);
    const { secureOrigin } = await startProxy(origin);
    const env = { ...process.env, MILLRACE_URL: secureOrigin, MILLRACE_TOKEN: cell.rootToken };
    test.for([
      ["Python", process.env.PYTHON, ["-m", "unittest", "test_sdk"]],
      ["TypeScript", process.execPath, ["--test", "--test-force-exit", "sdk.test.js"]],
    ])("%s", async ([, program, args], { signal }) => {
      const result = await run(program, args, { cwd: `${import.meta.dirname}/..`, env, signal }).catch(
        (error) => error,
      );
      expect(result.code, result.stdout + result.stderr).toBeUndefined();
    });
  });
}
