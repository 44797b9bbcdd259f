// Real clients at a frontend, while the node that owns their stream is killed.

import { setTimeout as sleep } from "node:timers/promises";
import { createDurableChatTransport, toDurableStreamResponse } from "@durable-streams/aisdk-transport";
import { DurableStream, stream } from "@durable-streams/client";
import { expect, onTestFinished, test } from "vitest";
import { BASIN, clusterCommand, eventually, produce, startCell } from "./support.js";
import { startDocument } from "./yjs.js";

const KILLS = Number(process.env.ROUNDS);
/** Keeps a slow machine from falling ever further behind. */
const TOKENS_AHEAD_MAX = 30;

const { cell, origin, urlOf } = await startCell("cluster");

async function ownerOf(name) {
  // Fails until the cluster can lose another node.
  await clusterCommand(cell, "status");
  const [{ owner }] = await clusterCommand(cell, "streams", BASIN, `--prefix=${name}`);
  expect(owner).toBeTypeOf("number");
  return cell.nodes[owner - 1];
}

/** A model's response, which goes on until the last failover is over. */
class Answer {
  sent = [];
  #isOver = false;

  /** @param {(token: string) => boolean} hasArrived */
  constructor(hasArrived) {
    this.hasArrived = hasArrived;
  }

  async *tokens() {
    while (!this.#isOver) {
      await sleep(10);
      if (this.sent.length >= TOKENS_AHEAD_MAX && !this.hasArrived(this.sent.at(-TOKENS_AHEAD_MAX))) continue;
      const token = `${this.sent.length} `;
      this.sent.push(token);
      yield token;
    }
  }

  /** After each kill, waits for a token that only another owner can have stored. */
  async killOwners(name, kills) {
    const nextTokenArrives = () => {
      const token = `${this.sent.length} `;
      return eventually(() => expect(this.hasArrived(token), `token ${token}has arrived`).toBe(true));
    };
    onTestFinished(() => cell.heal());
    try {
      for (let kill = 0; kill < kills; kill++) {
        await cell.heal();
        await nextTokenArrives();
        await (await eventually(() => ownerOf(name))).kill();
        await nextTokenArrives();
      }
    } finally {
      this.#isOver = true;
    }
  }
}

async function collect(items, into) {
  for await (const item of items) into.push(item);
}

test(`a producer's readers get every token once and then the end, across ${KILLS} kills`, async () => {
  const [url, bySse, byLongPoll] = [urlOf("producer"), [], []];
  const answer = new Answer((token) => bySse.includes(token));
  await DurableStream.create({ url, contentType: "application/json" });
  await Promise.all([
    collect((await stream({ url, live: "sse" })).jsonStream(), bySse),
    collect((await stream({ url, live: "long-poll" })).jsonStream(), byLongPoll),
    produce(url, answer.tokens()),
    answer.killOwners("producer", KILLS),
  ]);
  expect(bySse).toEqual(answer.sent);
  expect(byLongPoll).toEqual(answer.sent);
  expect(await (await stream({ url, live: false })).json()).toEqual(answer.sent);
});

test(`the AI SDK transport delivers every token once and then the end, across ${KILLS} kills`, async () => {
  const received = [];
  const answer = new Answer((token) => received.some(({ delta }) => delta === token));
  const chunkOf = (delta) => ({ type: "text-delta", id: "text", delta });
  async function* source() {
    for await (const token of answer.tokens()) yield chunkOf(token);
    yield { type: "finish" };
  }
  const transport = createDurableChatTransport({
    api: "/chat",
    // The application's route.
    fetchClient: () => toDurableStreamResponse({ source: source(), stream: { writeUrl: urlOf("ai-sdk") } }),
  });
  await Promise.all([
    collect(await transport.sendMessages({ trigger: "submit-message", chatId: "chat", messages: [] }), received),
    answer.killOwners("ai-sdk", KILLS),
  ]);
  expect(received).toEqual([...answer.sent.map(chunkOf), { type: "finish" }]);
});

test("two Yjs clients converge across a failover", async () => {
  const { join, updates } = await startDocument(origin, "failover");
  const texts = [await join("sse"), await join("long-poll")];
  const tokensIn = (text) => text.toString().match(/\d+ /g) ?? [];
  const answer = new Answer((token) => texts.every((text) => tokensIn(text).includes(token)));
  async function typeInTurns() {
    for await (const token of answer.tokens()) texts[answer.sent.length % 2].insert(0, token);
  }
  await Promise.all([typeInTurns(), answer.killOwners(updates, 1)]);
  await eventually(() => expect(texts[0].toString()).toBe(texts[1].toString()));
  expect(tokensIn(texts[0]).sort()).toEqual(answer.sent.toSorted());
});
