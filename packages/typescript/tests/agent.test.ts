// The installed package and its types, with the AI SDK's own client. server/tests/clients/workers has the scenarios.

import { type ChatTransport, readUIMessageStream, type UIMessage, type UIMessageChunk } from "ai";
import { Client } from "millrace-client";
import { chatTransport } from "millrace-client/ai-sdk";
import { start } from "millrace-server";
import { expect, test } from "vitest";

test("a worker's answer reaches the AI SDK", async () => {
  await using server = await start();
  const streams = new Client(server.basin, { endpoints: server.url });
  await streams.createQueue("turns", { prefix: "chats/" });
  const stop = new AbortController();
  const working = streams.work<string>(
    "turns",
    async ({ values, writer }) =>
      writer<UIMessageChunk>("answer", async (out) => {
        await out.write({ type: "text-start", id: "1" });
        await out.write({ type: "text-delta", id: "1", delta: `You said ${values[0]}` });
        await out.close();
      }),
    { signal: stop.signal },
  );

  const transport: ChatTransport<UIMessage> = chatTransport({
    async fetch(url, init) {
      if (url === "/link") return Response.json(await streams.link("answer"));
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
  expect(last?.parts).toMatchObject([{ text: "You said hi" }]);
  stop.abort();
  await working;
});
