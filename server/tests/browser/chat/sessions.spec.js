import { expect, hold } from "../support/fixtures.js";
import { test } from "./fixtures.js";

test("30 live sessions advance on one HTTP/1.1 connection", async ({ chat, page }) => {
  await chat.open();
  const ids = Array.from({ length: 30 }, () => crypto.randomUUID());
  const rows = page.getByRole("listitem");
  await page.getByRole("link", { name: "Live sessions" }).click();
  await expect(page.getByRole("heading", { name: "Live sessions" })).toBeVisible();
  await expect(page.getByRole("status")).toContainText("Connected");
  const started = Promise.all(ids.map(chat.nextAnswer));
  // Of two concurrent questions in a chat, only one is stored.
  const statuses = await Promise.all(ids.map((id) => Promise.all([chat.post(id), chat.post(id)])));
  for (const pair of statuses) expect(pair.sort()).toEqual([202, 409]);
  const answers = await started;
  for (const answer of answers) answer.say();
  await expect(rows).toHaveText(ids.map(() => / 1 record$/));

  await page.reload();
  await expect(rows).toHaveText(ids.map(() => / 1 record$/));
  const listed = await page.request.post(`${chat.backend.url}/sessions/watched`, { data: {} });
  await expect(listed).toBeOK();
  for (const id of ids) expect(await listed.text()).not.toContain(id);

  for (const answer of answers) answer.say();
  await expect(rows).toHaveText(ids.map(() => / 2 records$/));
  for (const answer of answers.slice(1)) answer.socket.end();
  await expect(rows).toHaveCount(1);

  // Without TLS, browsers use HTTP/1.1.
  const requests = await page.evaluate(() => performance.getEntriesByType("resource").map((entry) => entry.toJSON()));
  const reads = requests.filter(({ name }) => name.includes("link="));
  expect(reads.length).toBeGreaterThan(0);
  for (const { name } of reads) expect(name).toMatch(/^http:.*chats%2Fwatch/);
});

test("the list starts again when the epoch changes @slow", async ({ chat, page }) => {
  await chat.open();
  const answer = await chat.ask();
  const read = await hold(page, /watch\/records/, () => page.goto(`${chat.backend.url}/sessions`));
  await expect(page.getByRole("listitem")).toHaveText([/ 1 record$/]);
  const next = Number(new URL(read.request().url()).searchParams.get("seq_num"));
  const json = { records: [{ seq_num: next, body: '{"epoch": "another"}' }] };
  const row = await page.getByRole("listitem").elementHandle();
  const [request] = await Promise.all([page.waitForRequest(/watch/), read.fulfill({ json })]);
  expect(request.url()).toMatch(/watched\??$/);
  await row.waitForElementState("hidden");
  answer.say();
  await expect(page.getByRole("listitem")).toHaveText([/ 2 records$/]);
});
