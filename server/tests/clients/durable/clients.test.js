// What real clients rely on and the conformance suite does not check, on one node behind nginx.

import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { connect } from "node:http2";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { DurableStream, IdempotentProducer, stream } from "@durable-streams/client";
import * as tanstack from "@durable-streams/tanstack-ai-transport";
import { describe, expect, onTestFinished, test } from "vitest";
import { startNginx } from "./nginx.js";
import { eventually, MIB, produce, python, run, startCell } from "./support.js";
import { startDocument } from "./yjs.js";

const node = await startCell("node", [`--limits=${import.meta.dirname}/limits.toml`]);
const { origin, urlOf } = await startNginx(node.origin, "documented");

const numbered = (count, fields) => Array.from({ length: count }, (_, index) => ({ index, ...fields }));

/** Avoids a diff of megabytes. */
function expectSameText(actual, expected) {
  expect(actual.length).toBe(expected.length);
  expect(actual === expected).toBe(true);
}

async function expectHistory(url, messages) {
  const response = await stream({ url, live: false });
  expectSameText(JSON.stringify(await response.json()), JSON.stringify(messages));
}

test("a history of 20 MiB loads whole with live: false", async () => {
  const [url, messages] = [urlOf("history"), numbered(2048, { text: "x".repeat(10 * 1024) })];
  await produce(url, messages);
  await expectHistory(url, messages);
  expect((await python("count", url)).stdout).toBe("2048\n");
});

test("a producer's default batches of small messages are accepted", async () => {
  const [url, messages, sizes] = [urlOf("small"), numbered(100_000), []];
  await produce(url, messages, {
    fetch(target, request) {
      sizes.push(request.body?.length ?? 0);
      return fetch(target, request);
    },
  });
  expect(Math.max(...sizes)).toBeGreaterThan(MIB);
  await expectHistory(url, messages);
});

test("a rate limit delays a producer and does not stop it", async () => {
  // 400 KiB, at 100 KiB per second.
  const [url, messages] = [urlOf("limited"), numbered(40, { text: "x".repeat(10 * 1024) })];
  const began = performance.now();
  await produce(url, messages, { maxBatchBytes: 1 });
  expect(performance.now() - began).toBeGreaterThan(2000);
  await expectHistory(url, messages);
});

describe.concurrent("a producer goes on or fails when its stream is", () => {
  const recreate = (options) => async (handle) => {
    await handle.delete();
    await handle.create({ contentType: "application/json", ...options });
  };
  test.for([
    ["recreated", recreate({})],
    ["recreated as text", recreate({ contentType: "text/plain" })],
    ["recreated and closed", recreate({ closed: true })],
    ["closed by another writer", (handle) => handle.close()],
  ])("%s", { timeout: 60_000 }, async ([name, change], { signal }) => {
    const [url, errors] = [urlOf(name.replaceAll(" ", "-")), []];
    const handle = await DurableStream.create({ url, contentType: "application/json" });
    const producer = new IdempotentProducer(handle, "tab", { signal, onError: (error) => errors.push(error) });
    producer.append('"before"');
    await producer.flush();
    expect(errors).toEqual([]);
    await change(new DurableStream({ url }));
    producer.append('"after"');
    await producer.flush();
    const stored = (await (await fetch(url)).text()).match(/after/g) ?? [];
    expect([...stored, ...errors]).toHaveLength(1);
  });
});

test("TanStack's transport follows a session, and loads it again", async () => {
  const [readUrl, deltas] = [urlOf("tanstack"), ["Two", " lines:\n", " größer 🌊"]];
  const target = { writeUrl: readUrl };
  async function* answer() {
    yield { type: "TEXT_MESSAGE_START", messageId: "answer", role: "assistant" };
    for (const delta of deltas) yield { type: "TEXT_MESSAGE_CONTENT", messageId: "answer", delta };
    yield { type: "RUN_FINISHED" };
  }
  await tanstack.ensureDurableChatSessionStream(target);
  const connection = tanstack.durableStreamConnection({
    sendUrl: "/chat",
    readUrl,
    // The application's route.
    fetchClient: (_url, { body }) =>
      tanstack.toDurableChatSessionResponse({
        stream: target,
        newMessages: JSON.parse(body).messages,
        responseStream: answer(),
      }),
  });
  const message = (id, role, content) => ({ id, role, parts: [{ type: "text", content }] });
  const [question, received, subscription] = [message("question", "user", "Hello"), [], new AbortController()];
  onTestFinished(() => subscription.abort());
  for await (const chunk of connection.subscribe(subscription.signal)) {
    if (chunk.type === "MESSAGES_SNAPSHOT") await connection.send([question]);
    if (chunk.type === "TEXT_MESSAGE_CONTENT") received.push(chunk.delta);
    if (chunk.type === "RUN_FINISHED") break;
  }
  expect(received).toEqual(["Hello", ...deltas]);
  const { messages } = await tanstack.materializeSnapshotFromDurableStream({ readUrl });
  expect(messages).toEqual([question, message("answer", "assistant", deltas.join(""))]);
});

test.for(["sse", "long-poll"])("a Yjs update of several records arrives by %s, and in a snapshot", async (live) => {
  const document = await startDocument(origin, live);
  const [writer, follower] = [await document.join(live), await document.join(live)];
  writer.insert(0, "first ");
  await eventually(() => expect(follower.toString()).toBe("first "));
  writer.insert(0, "0123456789".repeat(MIB / 4));
  await eventually(() => expectSameText(follower.toString(), writer.toString()));
  await eventually(async () => {
    const { headers } = await fetch(`${document.url}?offset=snapshot`, { redirect: "manual" });
    expect(headers.get("location")).toMatch(/_snapshot/);
  });
  writer.insert(0, "after the snapshot ");
  const newcomer = await document.join(live);
  await eventually(() => expectSameText(newcomer.toString(), writer.toString()));
});

test.for(["sse", "long-poll"])("the Python client writes, resumes, follows by %s and deletes", async (live) => {
  await python("round-trip", urlOf(`python-${live}`), live);
});

describe("the 413 for an oversized body can be read without a proxy", () => {
  const { cell, origin, urlOf } = node;
  const [url, file, body] = [urlOf("oversized"), join(cell.directory, "body"), "x".repeat(5 * MIB)];
  writeFileSync(file, body);
  const output = async (command) => (await command).stdout;
  const curl = (...args) =>
    output(
      run("curl", [
        "-sS",
        "-w",
        " %{http_code}",
        "-H",
        "content-type: text/plain",
        "--data-binary",
        `@${file}`,
        ...args,
        url,
      ]),
    );
  async function withFetch(content) {
    const response = await fetch(url, {
      method: "POST",
      headers: { "content-type": "text/plain" },
      body: content,
      duplex: "half",
    });
    return `${await response.text()} ${response.status}`;
  }
  async function withHttp2() {
    const session = connect(origin);
    onTestFinished(() => session.destroy());
    const request = session.request({
      ":method": "POST",
      ":path": new URL(url).pathname,
      "content-type": "text/plain",
      "content-length": body.length,
    });
    const [headers] = await once(request.end(body), "response");
    return `${await text(request)} ${headers[":status"]}`;
  }

  test.for([
    ["fetch", () => withFetch(body)],
    ["fetch without a length", () => withFetch(new Blob([body]).stream())],
    ["Node.js on HTTP/2", withHttp2],
    ["curl on HTTP/1.1", () => curl("--http1.1")],
    ["curl without Expect", () => curl("--http1.1", "-H", "expect:")],
    ["curl on HTTP/2", () => curl("--http2-prior-knowledge")],
    ["Python on HTTP/1.1", () => output(python("post", url, file, "HTTP/1.1"))],
    ["Python on HTTP/2", () => output(python("post", url, file, "HTTP/2"))],
  ])("by %s", async ([, post]) => {
    await DurableStream.create({ url, contentType: "text/plain" });
    expect(await post()).toMatch(/limit of 4194304 bytes.* 413$/m);
    expect(await (await fetch(url)).text()).toBe("");
  });
});
