import { setTimeout as sleep } from "node:timers/promises";
import { expect } from "../support/fixtures.js";
import { answers, answerTo, ask, test } from "./fixtures.js";

const [USERS, FAULTS, WORDS, LEASE_SECS] = [50, 20, 60, 10];
const PATIENCE_MS = 300_000;

test("50 users get exact answers without a reload, while workers and nodes are killed and suspended @slow", async ({
  agent,
  browser,
  cluster,
}) => {
  test.setTimeout(1_800_000);
  const settings = { "model.WORDS": WORDS, "model.SECS_PER_WORD": 0.25, "web.LINK_SECS": 5, lease_secs: LEASE_SECS };
  const { web, workers } = await agent({ ...settings, "worker.APPROVAL_MS": 5000 }, 3);
  const [pages, problems] = [[], []];
  let [isOver, links] = [false, 0];
  while (pages.length < USERS) {
    const page = await (await browser.newContext({ viewport: { width: 400, height: 300 } })).newPage();
    page.setDefaultTimeout(PATIENCE_MS);
    await page.goto(web.url);
    page.on("pageerror", (error) => problems.push(error)).on("load", () => problems.push("a page has reloaded"));
    page.on("request", (request) => (links += request.url().startsWith(`${web.url}/answers/`)));
    pages.push(page);
  }

  async function chat(page, user) {
    const expected = [];
    while (!isOver) {
      // Nobody approves, so these wait for their alarms.
      const question = `${(user + expected.length) % 5 ? "Count" : "buy"} ${user}.${expected.length}`;
      expected.push(answerTo(question, WORDS, false));
      await ask(page, question);
      expect(await answers(page, expected.length, PATIENCE_MS)).toEqual(expected);
    }
    await expect(page.getByRole("alert")).toBeEmpty();
    return expected.length;
  }

  async function disturb() {
    for (let round = 0; round < FAULTS; round++) {
      await sleep(5000);
      const victims = [workers[round % 3], cluster.nodes[(round >> 1) % 3]];
      const suspends = round % 2 === 1;
      await Promise.all(victims.map((it) => (suspends ? it.signal("SIGSTOP") : it.kill())));
      await sleep(suspends ? (LEASE_SECS + 3) * 1000 : 3000);
      for (const victim of victims) victim.signal("SIGCONT");
      await Promise.all([victims[0].start(), cluster.heal()]);
    }
    isOver = true;
  }

  const [, ...counts] = await Promise.all([disturb(), ...pages.map(chat)]);
  const total = counts.reduce((sum, count) => sum + count);
  const takeovers =
    workers
      .map((it) => it.log)
      .join("")
      .match(/lost the lease|another writer/g)?.length ?? 0;
  console.log(`${total} exact answers, ${links - total} renewed links, ${takeovers} jobs taken from suspended workers`);
  expect(problems).toEqual([]);
  expect(Math.min(links - total, takeovers)).toBeGreaterThan(0);
});
