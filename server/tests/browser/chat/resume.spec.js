import { expect, hold } from "../support/fixtures.js";
import { test } from "./fixtures.js";
import { startLossyProxy } from "./lossy-proxy.js";

/** Waits for text that is generated from now on. */
async function expectProgress(page, answer) {
  answer.say();
  await expect(page.locator(".answer")).toContainText(answer.text);
}

test("an answer survives a reload, and a second tab follows it", async ({ chat, page, context }) => {
  await chat.open();
  const answer = await chat.ask("Why?");
  const second = await context.newPage();
  await answer.during(async () => {
    await page.reload();
    await second.goto(page.url());
    await expectProgress(page, answer);
  });
  await answer.finishOn(page, second);
  await expect(page.locator(".question")).toHaveText(["Why?"]);
});

test("an answer survives the loss of the node in use", async ({ chat, page, cluster }) => {
  await chat.open();
  const answer = await chat.ask();
  const status = await page.getByRole("status").textContent();
  const node = cluster.nodes.find(({ url }) => status.endsWith(new URL(url).host));
  await answer.during(async () => {
    await expectProgress(page, answer);
    await node.kill();
    await expectProgress(page, answer);
  });
  await answer.finishOn(page);
  await expect(page.getByRole("status")).not.toHaveText(status);
  // The worker was claiming on the same node.
  await (await chat.ask()).finishOn(page);
});

// This includes the writer's endpoint, the stream's owner and the leader.
test("an answer survives the loss of each node in turn @slow", async ({ chat, page, cluster }) => {
  await chat.open();
  const answer = await chat.ask();
  await answer.during(async () => {
    for (const node of cluster.nodes) {
      await node.kill();
      await page.reload();
      await expectProgress(page, answer);
      await cluster.heal();
    }
  });
  await answer.finishOn(page);
  expect(chat.backend.log).toContain("failed, retrying");
});

test("appends of unknown outcome are stored exactly once", async ({ chat, page, cluster }) => {
  const proxy = await startLossyProxy(cluster.url);
  try {
    await chat.open({ CHAT_ENDPOINTS: proxy.url });
    const answer = await chat.ask();
    for (const lose of ["request", "response"]) {
      proxy.lose = lose;
      answer.say();
      await expect.poll(() => proxy.lose).toBeNull();
      await answer.expectOn(page);
    }
    // Once this text is shown, the next append is the one that closes the stream.
    await expectProgress(page, answer);
    proxy.lose = "response";
    answer.socket.end();
    await expect.poll(() => proxy.lose).toBeNull();
    const second = await chat.ask();
    await second.finishOn(page);
    await expect(page.locator(".answer[aria-busy=false], .failure")).toHaveText([answer.text, second.text]);
    expect(chat.backend.log).not.toContain("Failed");
  } finally {
    proxy.stop();
  }
});

test("a writer does not take another writer's record for its own @slow", async ({ chat, api, page }) => {
  await chat.open();
  const answer = await chat.ask();
  const { streams } = await api.request("GET", "/v1/streams?prefix=chats/answers/", { basin: chat.basin });
  await api.append(chat.basin, streams[0].name, [JSON.stringify({ type: "text", text: "same" })]);
  answer.say("same");
  answer.socket.end();
  await expect.poll(() => chat.backend.log).toMatch(/Failed to write an answer.*mismatch/);
  await expect(page.locator(".answer[aria-busy=false], .failure")).toHaveText([answer.text, /interrupted/]);
});

test("an expired link is renewed", async ({ chat, page }) => {
  const first = page.waitForRequest(/link=/);
  await chat.open({ CHAT_LINK_SECONDS: "3" });
  const url = `${(await first).url()}&count=1`;
  const answer = await chat.ask();
  await answer.during(async () => {
    await page.waitForRequest(/link=/);
    await expect.poll(async () => (await fetch(url)).status).toBe(401);
  });
  await answer.finishOn(page);
});

test("the page leaves a connection that has fallen silent @slow", async ({ chat, page }) => {
  await page.clock.install();
  await chat.open();
  const answer = await chat.ask();
  await Promise.all([page.waitForRequest(/link=.*lastEventId=0%2C/), page.clock.fastForward(36_000)]);
  await answer.finishOn(page);
});

test("a restarted worker closes a partial answer, and answers a waiting question @slow", async ({
  chat,
  page,
  api,
}) => {
  await chat.open({ CHAT_LEASE_SECONDS: "6" });
  const partial = await chat.ask();
  const ended = page.locator(".answer[aria-busy=false], .failure");
  await chat.backend.kill();
  await chat.backend.start();
  await expect(ended).toHaveText([partial.text, /interrupted/]);

  await chat.backend.kill();
  const question = { type: "question", text: "Anyone there?", answer: crypto.randomUUID() };
  await api.append(chat.basin, chat.stream(), [JSON.stringify(question)]);
  const [answer] = await Promise.all([chat.nextAnswer(), chat.backend.start()]);
  await answer.finishOn(page);
  await page.reload();
  await expect(ended).toHaveText([partial.text, /interrupted/, answer.text]);
});

test("a second backend interrupts no answer, and takes over from a dead one @slow", async ({ chat, page }) => {
  await chat.open({ CHAT_LEASE_SECONDS: "6" });
  const answer = await chat.ask();
  await chat.second.start();
  // The answer outlasts its first lease.
  await answer.during(() => page.waitForTimeout(7000));
  await answer.expectOn(page);
  await expect(page.locator(".failure")).toHaveCount(0);
  await chat.backend.kill();
  await expect(page.locator(".answer[aria-busy=false], .failure")).toHaveText([answer.text, /interrupted/]);
  await page.goto(`${chat.second.url}/?chat=${chat.id()}`);
  await (await chat.ask()).finishOn(page);
});

test("an open page continues after its stream is recreated @slow", async ({ chat, page, standalone }) => {
  const cell = await standalone({ auth: false, args: ["--deletion-grace=1s"] });
  await chat.open({ CHAT_ENDPOINTS: cell.url });
  await (await chat.ask()).finishOn(page);
  // By the time that the page returns, the new stream is as long as the old one was.
  const link = await hold(page, `**/${chat.id()}/link`, () => cell.api.recreateStream(chat.basin, chat.stream()));
  const question = { type: "question", text: "From another tab", answer: crypto.randomUUID() };
  const started = chat.nextAnswer();
  await cell.api.append(chat.basin, chat.stream(), [JSON.stringify(question)]);
  await link.continue();
  await expect(page.locator(".question")).toHaveText([/^question/, question.text]);
  await (await started).finishOn(page);
  await (await chat.ask()).finishOn(page);
});
