import { BASE64, base64, expect, hold, numbers, setHidden, streamRoute, test, trimRecord } from "./support.js";

test("killing the node that serves a live tail causes no gap and no duplicate", async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  await ui.open(cluster, stream.route);
  await ui.button("Follow").click();
  await expect(ui.live).toHaveText("Live");
  const victim = cluster.balancer.nodeServing();
  for (let at = 0; at < 200; at += 10) {
    if (at === 100) await expect(ui.seqs.last()).toHaveText("99");
    await Promise.all([stream.append(numbers(at, at + 10)), at === 100 && victim.kill()]);
  }
  await expect(ui.seqs.last()).toHaveText("199");
  expect(cluster.balancer.nodeServing()).not.toBe(victim);
  await ui.button("Pause").click();
  await expect(ui.bodies).toHaveText(numbers(0, 200));
  await expect(page.locator(".gap")).toHaveCount(0);
});

test("a pause ends the session, and the live tail drops what was trimmed", async ({ ui, page, cluster, stream }) => {
  await stream.append(numbers(0, 2));
  await ui.open(cluster, `${stream.route}?follow=1`, (await stream.token(["read"])).token);
  await expect(ui.live).toHaveText("Live");
  await ui.rows.first().click();
  await expect(ui.live).toHaveText("Paused");
  await expect(page).toHaveURL(/\?before=2$/);
  await expect(() => expect(() => cluster.balancer.nodeServing()).toThrow()).toPass();
  await stream.append(numbers(2, 7));
  await stream.append([trimRecord(5)], BASE64);
  await ui.button("Resume").click();
  await expect(ui.seqs).toHaveText(["5", "6", "7"]);
  await expect(page.locator(".gap")).toHaveText("Records before 5 were trimmed or have expired");
  await stream.append([trimRecord(6)], BASE64);
  await expect(ui.seqs).toHaveText(["6", "7", "8"]);
  await page.getByRole("radio", { name: "Joined" }).check();
  await expect(page.locator(".passage")).toHaveText("6");
  await expect(ui.live).toHaveText("Live");
  await stream.append([{ body: base64("new") }, trimRecord(7)], BASE64);
  await expect(page.locator(".passage")).toHaveText("new");
  await expect(page.locator(".gap")).toHaveText("Records before 7 were trimmed or have expired");
  await stream.append([{}, trimRecord(99)], BASE64);
  await page.getByText("No records here").waitFor();
  // That batch stays readable for a few seconds, and must not be taken for another stream's.
  await page.reload();
  await expect(ui.live).toHaveText("Live");
});

const WHEN_CLOSED = ["Search", "Export", "Read link", "Trim"];

for (const auth of [true, false]) {
  test(`closing a stream ends the live tail (auth: ${auth})`, async ({ ui, page, cluster, standalone }) => {
    const cell = auth ? cluster : await standalone({ auth });
    const basin = await cell.api.createBasin();
    await cell.api.createStream(basin, "s");
    const route = streamRoute(basin, "s");
    await ui.open(cell, `${route}?follow=1`, auth ? cell.rootToken : null);
    await expect(ui.live).toHaveText("Live");
    await ui.submit("Close");
    await expect(ui.live).toHaveText("Closed");
    await expect(ui.rows).toContainText(["End of the stream"]);
    await expect(ui.button("Search")).toBeFocused();

    await ui.go(route);
    await page.reload();
    await expect(ui.live).toHaveText("Closed");

    await ui.submit("Trim", { "Delete records before sequence number": "1" });
    await expect(ui.seqs).toHaveText(["1"]);
    await ui.button("Follow").click();
    await expect(ui.live).toHaveText("Closed");
    await expect(ui.actions).toHaveText(WHEN_CLOSED);
  });
}

test("a stream that another writer closes offers no append, also on an earlier page", async ({
  ui,
  cluster,
  stream,
}) => {
  await stream.append(["0"]);
  await ui.open(cluster, `${stream.route}?follow=1`, (await stream.token(["read", "append", "trim"])).token);
  await expect(ui.live).toHaveText("Live");
  await expect(ui.button("Append")).toBeVisible();
  await stream.append([{ headers: [["", "close"]] }]);
  await expect(ui.actions).toHaveText(WHEN_CLOSED);
  await ui.go(`${stream.route}?before=1`);
  await expect(ui.seqs).toHaveText(["0"]);
  await expect(ui.actions).toHaveText(WHEN_CLOSED);
});

test("a silent connection is replaced", async ({ ui, page, cluster, stream }) => {
  await page.clock.install();
  await stream.append(["0"]);
  await ui.open(cluster, `${stream.route}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  [...cluster.balancer.connections].findLast(({ request }) => request.includes("text/event-stream")).socket.cork();
  await stream.append(["1"]);
  await Promise.all([page.waitForRequest(/records\?seq_num=1$/), page.clock.fastForward(30_000)]);
  await expect(ui.bodies).toHaveText(["0", "1"]);
});

test("a hidden tab draws nothing and keeps only the newest records", async ({ ui, page, cluster, stream }) => {
  await stream.append(["0"]);
  await ui.open(cluster, `${stream.route}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  await setHidden(page, true);
  for (const at of [1, 1001, 2001]) await stream.append(numbers(at, at + 1000));
  await expect(ui.bodies).toHaveText(["0"]);
  await setHidden(page, false);
  await expect(ui.seqs.last()).toHaveText("3000");
  await ui.rows.last().hover();
  await page.mouse.wheel(0, -200);
  await expect(ui.live).toHaveText("Paused");
  await expect.poll(() => ui.bodies.allTextContents()).toEqual(numbers(2001, 3001));
});

for (const ops of [["read", "list-streams"], ["read"]]) {
  test(`a recreated or deleted stream stops the live tail (${ops})`, async ({ ui, standalone }) => {
    const cell = await standalone({ args: ["--deletion-grace=100ms"] });
    const { api } = cell;
    const basin = await api.createBasin();
    await api.createStream(basin, "s");
    await api.append(basin, "s", ["old"]);
    const { token } = await api.issueToken({ basins: { exact: basin }, streams: { exact: "s" }, ops });
    await ui.open(cell, `${streamRoute(basin, "s")}?follow=1`, token);
    await ui.button("Pause").click();
    await api.recreateStream(basin, "s");
    await api.append(basin, "s", ["new", "newer"]);
    await ui.button("Resume").click();
    await expect(ui.alert).toContainText("deleted and created again");
    await expect(ui.bodies).toHaveText(["old"]);
    await ui.button("Reload").click();
    await expect(ui.bodies).toHaveText(["new", "newer"]);
    await expect(ui.live).toHaveText("Live");
    await api.request("DELETE", "/v1/streams/s", { basin });
    await expect(ui.live).toHaveText("Stopped");
    await expect(ui.alert).toContainText(/was deleted|not found/);
  });
}

test("a stream that is recreated while an empty live tail connects is noticed @slow", async ({
  ui,
  page,
  standalone,
}) => {
  const cell = await standalone({ args: ["--deletion-grace=100ms"] });
  const { api } = cell;
  const basin = await api.createBasin();
  await api.createStream(basin, "s");
  await api.append(basin, "s", ["old"]);
  const { token } = await api.issueToken({ basins: { exact: basin }, streams: { exact: "s" }, ops: ["read"] });
  const session = await hold(page, /seq_num=1$/, () =>
    ui.open(cell, `${streamRoute(basin, "s")}?seq=1&follow=1`, token),
  );
  await api.recreateStream(basin, "s");
  await api.append(basin, "s", ["new", "newer"]);
  await session.continue();
  await expect(ui.alert).toContainText("deleted and created again");
  await expect(ui.rows).toHaveCount(0);
});

test("a live tail stops if a restore has replaced its last record", async ({ ui, page, cluster, stream }) => {
  await stream.append(["lost"]);
  await ui.open(cluster, `${stream.route}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  await ui.button("Pause").click();
  const json = { records: [{ seq_num: 0, timestamp: 1 }] };
  await page.route(/seq_num=0&count=1$/, (route) => route.fulfill({ json }));
  await ui.button("Resume").click();
  await expect(ui.alert).toContainText("lost in a restore");
});
