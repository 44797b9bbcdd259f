// The AI adapters, each as a function that sends a model's words through a stream and yields what a browser receives.

import { randomUUID } from "node:crypto";
import { createDurableChatTransport, toDurableStreamResponse } from "@durable-streams/aisdk-transport";
import * as tanstack from "@durable-streams/tanstack-ai-transport";
import { AppendRecord, BatchTransform, Producer, S2 } from "@s2-dev/streamstore";
import { BASIN } from "./support.js";

async function* aiSdk({ origin }, words) {
  async function* source() {
    for await (const delta of words) yield { type: "text-delta", id: "text", delta };
    yield { type: "finish" };
  }
  const stream = { writeUrl: `${origin}/v1/stream/${randomUUID()}` };
  const transport = createDurableChatTransport({
    api: "/chat",
    // The application's route.
    fetchClient: () => toDurableStreamResponse({ source: source(), stream }),
  });
  for await (const chunk of await transport.sendMessages({ trigger: "submit-message", chatId: "chat", messages: [] })) {
    if (chunk.type === "text-delta") yield chunk.delta;
  }
}

async function* tanstackAi({ origin }, words) {
  async function* answer() {
    yield { type: "TEXT_MESSAGE_START", messageId: "answer", role: "assistant" };
    for await (const delta of words) yield { type: "TEXT_MESSAGE_CONTENT", messageId: "answer", delta };
    yield { type: "RUN_FINISHED" };
  }
  const [readUrl, subscription] = [`${origin}/v1/stream/${randomUUID()}`, new AbortController()];
  const stream = { writeUrl: readUrl };
  await tanstack.ensureDurableChatSessionStream(stream);
  const connection = tanstack.durableStreamConnection({ sendUrl: "/chat", readUrl });
  let written;
  try {
    for await (const chunk of connection.subscribe(subscription.signal)) {
      // The session has no end, so a writer that fails must end the reader.
      written ??= tanstack
        .toDurableChatSessionResponse({ stream, newMessages: [], responseStream: answer(), mode: "await" })
        .catch((error) => subscription.abort(error));
      if (chunk.type === "TEXT_MESSAGE_CONTENT") yield chunk.delta;
      if (chunk.type === "RUN_FINISHED") break;
    }
    await written;
    subscription.signal.throwIfAborted();
  } finally {
    subscription.abort();
  }
}

/** An append session with `matchSeqNum` and a read session, on which `@s2-dev/resumable-stream` is built. */
async function* s2Sessions({ origin, hasHttp2 }, words) {
  // By default, an acknowledgement that takes five seconds ends the answer, which would test the machine's speed.
  const retry = { requestTimeoutMillis: 60_000 };
  const basin = new S2({ accessToken: "local", endpoints: { account: origin, basin: origin }, retry }).basin(BASIN);
  const { name } = await basin.streams.create({ stream: randomUUID() });
  const stream = basin.stream(name, { forceTransport: hasHttp2 ? "s2s" : "fetch" });
  const reading = new AbortController();
  async function write() {
    const producer = new Producer(new BatchTransform({ matchSeqNum: 0 }), await stream.appendSession());
    for await (const body of words) {
      const ticket = await producer.submit(AppendRecord.string({ body }));
      // Without HTTP/2 the SDK sends one batch at a time, and a slow machine would fall ever further behind.
      if (!hasHttp2) await ticket.ack();
    }
    await producer.submit(AppendRecord.fence("end"));
    await producer.close();
  }
  const written = write().catch((error) => reading.abort(error));
  try {
    for await (const record of await stream.readSession(
      { start: { from: { seqNum: 0 } } },
      { signal: reading.signal },
    )) {
      if (record.headers.length > 0) break;
      yield record.body;
    }
    await written;
    reading.signal.throwIfAborted();
  } finally {
    await stream.close();
  }
}

export const ADAPTERS = { "the AI SDK transport": aiSdk, "TanStack's transport": tanstackAi, "S2's SDK": s2Sessions };
