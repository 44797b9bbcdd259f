import { expect } from "../support/fixtures.js";
import { answers, answerTo, ask, test } from "./fixtures.js";

test("answers survive a reload, expired links, and the loss of a worker and a node", async ({
  agent,
  page,
  cluster,
}) => {
  const { workers } = await agent({ "model.WORDS": 100, "web.LINK_SECS": 2, lease_secs: 6 });
  const questions = ["<img src=x onerror=alert(1)> &amp; 😀", "Second"];
  for (const [index, question] of questions.entries()) {
    await ask(page, question);
    await expect(page.locator(".question")).toHaveCount(index + 1);
  }
  await expect(page.locator(".answer").first()).toContainText("1 2 3");
  await page.reload();
  await expect(page.locator(".answer").first()).toContainText("1 2 3");
  await Promise.all([workers[0].kill(), cluster.nodes[0].kill()]);
  await workers[0].start();
  const expected = questions.map((it) => answerTo(it, 100));
  expect(await answers(page, 2, 120_000)).toEqual(expected);
  await page.reload();
  expect(await answers(page, 2)).toEqual(expected);
});

test("a user approves, cancels, finds the chat again and deletes the account", async ({ agent, page, api }) => {
  const { basin } = await agent({ "model.WORDS": 3, "worker.APPROVAL_MS": 3_600_000 });
  await ask(page, "buy one");
  await page.getByRole("button", { name: "Yes" }).click();
  expect(await answers(page, 1)).toEqual([answerTo("buy one", 3, true)]);
  await ask(page, "buy two");
  await expect(page.getByRole("button", { name: "Yes" })).toBeVisible();
  await page.getByRole("button", { name: "Stop" }).click();
  await expect(page.locator(".canceled")).toBeVisible();
  await ask(page, "Next");
  const all = await answers(page, 3);
  expect(all.slice(1)).toEqual(["You asked: buy two\n", answerTo("Next", 3)]);

  await page.getByRole("link", { name: "New chat" }).click();
  await page.getByRole("link", { name: "buy one" }).click();
  expect(await answers(page, 3)).toEqual(all);
  const { streams } = await api.request("GET", "/v1/streams?prefix=users/", { basin });
  page.on("dialog", (dialog) => dialog.accept());
  await page.getByRole("link", { name: "Delete my account" }).click();
  await expect(page.locator("#welcome")).toBeVisible();
  const left = await api.request("GET", `/v1/streams?prefix=users/${streams[0].name.split("/")[1]}/`, { basin });
  expect(left.streams.filter((it) => !it.deleted_at)).toEqual([]);
});
