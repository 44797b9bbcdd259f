// The installed package and its types, with the AI SDK's own client. server/tests/clients/workers has the scenarios.

import {
  type ChatTransport,
  readUIMessageStream,
  simulateReadableStream,
  type UIMessage,
  type UIMessageChunk,
} from "ai";
import { Client } from "millrace-client";
import { chatTransport, continueAnswer } from "millrace-client/ai-sdk";
import { start } from "millrace-server";
import { expect, test } from "vitest";

test("an answer that a second attempt continues reaches the AI SDK", async () => {
  await using server = await start();
  const streams = new Client(server.basin, { endpoints: server.url });
  await streams.createQueue("turns", { prefix: "chats/" });
  const stop = new AbortController();
  async function* model(text: string, question?: string): AsyncGenerator<UIMessageChunk> {
    yield* [{ type: "start" }, { type: "start-step" }, { type: "text-start", id: "1" }] as const;
    yield { type: "text-delta", id: "1", delta: text ? `${question}` : "You said " };
    if (!text) yield { type: "error", errorText: "overloaded" };
    yield* [{ type: "text-end", id: "1" }, { type: "finish-step" }, { type: "finish" }] as const;
  }
  const working = streams.work<string>(
    "turns",
    (job) => job.writer("answer", (out) => continueAnswer(out, (text) => model(text, job.values[0]))),
    { signal: stop.signal },
  );

  const transport: ChatTransport<UIMessage> = chatTransport({
    async fetch(url, init) {
      if (url === "/link") return new Response(await streams.link("answer"));
      await Promise.all([streams.create("chats/1"), streams.create("answer")]);
      await streams.append("chats/1", JSON.parse(String(init?.body)).messages[0].parts[0].text);
      return Response.json({ link: "/link" });
    },
  });
  const stream = await transport.sendMessages({
    chatId: "1",
    messages: [{ id: "1", role: "user", parts: [{ type: "text", text: "hi" }] }],
    trigger: "submit-message",
    messageId: undefined,
    abortSignal: undefined,
  });
  let last: UIMessage | undefined;
  for await (last of readUIMessageStream({ stream }));
  expect(last?.parts.filter((it) => it.type === "text")).toMatchObject([
    { text: "You said ", state: "done" },
    { text: "hi", state: "done" },
  ]);
  stop.abort();
  await working;
});

const tool = { toolCallId: "t", toolName: "buy" };
test.for<[UIMessageChunk[], string[]]>([
  [[{ type: "abort" }], []],
  [[{ type: "finish", finishReason: "error" }], []],
  [[{ type: "text-start", id: "1" }, { type: "finish-step" }, { type: "finish", finishReason: "other" }], ["done"]],
  [
    [
      { type: "tool-input-available", ...tool, input: {} },
      { type: "tool-approval-request", toolCallId: "t", approvalId: "a" },
    ],
    ["output-error"],
  ],
  [
    [
      { type: "tool-input-available", ...tool, input: {} },
      { type: "tool-output-available", toolCallId: "t", output: "loading", preliminary: true },
    ],
    ["output-error"],
  ],
  [[{ type: "tool-input-start", ...tool }], ["output-error"]],
  [[{ type: "tool-input-available", ...tool, input: {} }], ["output-error"]],
  [
    [
      { type: "tool-input-available", ...tool, input: {} },
      { type: "tool-output-available", toolCallId: "t", output: "bought" },
    ],
    ["output-available"],
  ],
])("an answer that ends with %j fails, and the next attempt gets its parts", async ([last, states]) => {
  await using server = await start();
  const streams = new Client(server.basin, { endpoints: server.url });
  await streams.create("answer");
  const attempt = (generate: (text: string, stored: UIMessageChunk[]) => AsyncIterable<UIMessageChunk>) =>
    streams.writer("answer", (out) => continueAnswer(out, generate));
  await expect(
    attempt(async function* () {
      yield* [{ type: "start" } as const, ...last];
    }),
  ).rejects.toThrow();
  let message: UIMessage | undefined;
  await attempt(async function* (_, stored) {
    const stream = simulateReadableStream({ chunks: stored });
    for await (message of readUIMessageStream({ stream, terminateOnError: true }));
    yield { type: "finish" };
  });
  expect(message?.parts.map((it) => "state" in it && it.state) ?? []).toEqual(states);
  expect((await streams.read("answer")).at(-1)).toEqual({ type: "finish" });
});
