import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { withProxy } from "./proxy.js";
import { BASE64, base64, expect, numbers, streamRoute, test } from "./support.js";

test("records are found by page, sequence number and time", async ({ ui, page, cluster, stream }) => {
  await stream.append(numbers(0, 230).map((body) => ({ body, timestamp: Date.UTC(2024, 0, 1, 0, Number(body)) })));
  await ui.open(cluster, stream.route);
  await expect(ui.bodies).toHaveText(numbers(130, 230));
  for (const [action, start, end] of [
    ["Older", 30, 130],
    ["Older", 0, 30],
    ["Newer", 30, 130],
  ]) {
    await ui.button(action).click();
    await expect(ui.bodies).toHaveText(numbers(start, end));
  }
  for (const [kind, position, start] of [
    ["seq", "225", 225],
    ["seq", "999", 230],
    ["time", "2024-01-01T03:48Z", 228],
  ]) {
    await ui.field("Find by").selectOption(kind);
    await ui.field("Position").fill(position);
    await page.keyboard.press("Enter");
    await expect(ui.bodies).toHaveText(numbers(start, 230));
  }
  await ui.field("Hex").check();
  await page.reload();
  await expect(ui.bodies).toHaveText(["32 32 38", "32 32 39"]);
});

test("markup and control characters stay text", async ({ ui, page, cluster, api, stream }) => {
  const markup = "<img src=x onerror=alert(1)><script>alert(1)</script>";
  const text = `${markup}\x1b\u202e?#%`;
  const shown = `${markup}\\x1b\\u{202e}?#%`;
  const injected = page.locator("main img, body script, dialog img");
  await api.createStream(stream.basin, text);
  await api.append(stream.basin, text, [{ headers: [[text, text]], body: `${text}\0` }]);
  await api.issueToken({ streams: { exact: text }, ops: ["read"] }, { id: stream.basin + text });
  await ui.open(cluster, `tokens?prefix=${stream.basin}`);
  await expect(ui.names).toHaveText([stream.basin + shown]);
  await expect(injected).toHaveCount(0);
  await ui.go(`basins/${stream.basin}`);
  await ui.names.filter({ hasText: shown }).filter({ hasNotText: stream.basin }).click();
  await expect(ui.title).toHaveText(shown);
  await expect(page).toHaveTitle(`${shown} · Millrace`);
  await ui.rows.click();
  await expect(page.locator(".text, .headers > *, .body")).toHaveText([`${shown}\\x00`, shown, shown, `${shown}\\x00`]);
  await ui.button("Trim").click();
  await expect(ui.dialog).toContainText(shown);
  await expect(injected).toHaveCount(0);
});

test("1 MiB of binary is truncated on screen and downloads intact", async ({ ui, page, cluster, stream }) => {
  const bytes = randomBytes((1 << 20) - 8);
  for (let count = 0; count < 7; count++) await stream.append([{ body: base64(bytes) }], BASE64);
  await ui.open(cluster, stream.route);
  await expect(ui.seqs.last()).toHaveText("6");
  expect(await ui.rows.count()).toBeLessThan(7);
  await ui.rows.getByText("binary").last().click();
  await expect(page.getByText("Showing the first 4 KiB")).toBeVisible();
  await ui.button("Show more").click();
  await expect(page.locator(".body")).toContainText("00fff0");
  const [download] = await Promise.all([page.waitForEvent("download"), ui.button("Download body").click()]);
  expect(readFileSync(await download.path()).equals(bytes)).toBe(true);
});

test("numbers above 2^53 stay exact", async ({ ui, page, cluster, api, stream }) => {
  const seq = 2n ** 53n;
  const huge = "18446744073709551613";
  const start = { seq_num: Number(seq), timestamp: 0 };
  const { basin } = stream;
  const begun = await api.request("PUT", "/v1/streams/far/import", { basin, body: { origin: "test", start } });
  const body = { tail: start, fencing_token: "", config: { timestamping: { uncapped: true } } };
  await api.request("POST", "/v1/streams/far/import/end", {
    basin,
    body,
    headers: { "millrace-import": begun.import.id },
  });
  await api.append(basin, "far", ["0"]);
  await ui.open(cluster, `${streamRoute(basin, "far")}?format=json&follow=1`);
  await expect(ui.live).toHaveText("Live");
  await ui.button("Append").click();
  await ui.field("Body").fill(`{"id":${huge}}`);
  await page.getByText("Conditions and timestamp").click();
  await ui.field("Expected sequence number").fill(String(seq + 1n));
  await ui.field("Timestamp").fill(huge);
  await ui.button("Append").click();
  await expect(ui.seqs).toHaveText([String(seq), String(seq + 1n)]);
  await expect(ui.rows.last().locator(".time, .text")).toHaveText([huge, `{"id": ${huge}}`]);
});

test("an append whose response is lost is reported and not repeated", async ({ ui, page, cluster, stream }) => {
  await ui.open(cluster, stream.route);
  await page.route("**/v1/streams/events/records", async (route) => {
    await route.fetch();
    await route.abort();
  });
  await ui.submit("Append", { Body: "once" });
  await expect(ui.alert).toContainText("The append may have been applied");
  await ui.button("Cancel").click();
  await ui.button("Append").click();
  await expect(ui.field("Body")).toHaveValue("once");
  await page.unrouteAll();
  await page.getByText("Conditions and timestamp").click();
  await ui.field("Expected sequence number").fill("0");
  await ui.button("Append").click();
  await expect(ui.alert).toContainText(["condition is not met", "An earlier attempt may have been applied"]);
  expect(await stream.records()).toMatchObject([{ body: "once" }]);
});

test("a duplicate that the browser's own resend causes is pointed out", { tag: "@slow" }, async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  let posts = 0;
  const appendOnce = async (proxy) => {
    await ui.open(proxy, stream.route);
    await ui.submit("Append", { Body: "twice" });
    await expect(page.getByText("Record 0 is identical to record 1")).toBeVisible();
  };
  await withProxy(cluster, appendOnce, ({ method }) => method === "POST" && posts++ === 0);
});

for (const [status, json, shown] of [
  [502, { code: "hot_server", message: "no owner" }, "The append may have been applied"],
  [412, { seq_num_mismatch: 1 }, "Record 0 is identical to the refused one"],
  [422, { code: "invalid", message: "the stream is closed" }, "Record 0 is identical to the refused one"],
  [200, undefined, "The append may have been applied"],
]) {
  test(`a stored append whose resend gets ${status} is not reported as lost`, async ({ ui, page, cluster, stream }) => {
    await ui.open(cluster, stream.route);
    await page.route("**/records", async (route) => {
      await route.fetch();
      await route.fulfill({ status, json });
    });
    await ui.submit("Append", { Body: "stored" });
    await expect(page.getByText(shown)).toBeVisible();
  });
}

for (const ops of [["list-streams"], []]) {
  test(`an encrypted stream asks for its key, ${ops.length ? "with" : "without"} listing`, async ({
    ui,
    page,
    cluster,
    api,
  }) => {
    const basin = await api.createBasin({ stream_cipher: "aegis-256" });
    const key = base64(randomBytes(32));
    await api.createStream(basin, "notes");
    await api.append(basin, "notes", ["secret"], { "s2-encryption-key": key });
    const { token } = await api.issueToken({
      basins: { exact: basin },
      streams: { prefix: "" },
      ops: ["read", "append", ...ops],
    });
    const enter = async (text) => {
      await ui.field("Encryption key").fill(text);
      await ui.button("Use key").click();
    };
    await ui.open(cluster, `${streamRoute(basin, "notes")}?follow=1`, token);
    await enter("c2hvcnQ=");
    await expect(ui.alert).toContainText("A key has 32 bytes");
    await enter(base64(randomBytes(32)));
    await expect(ui.alert).toContainText("Wrong encryption key");
    await enter(key);
    await expect(ui.live).toHaveText("Live");
    await ui.submit("Append", { Body: "another" });
    await expect(ui.bodies).toHaveText(["secret", "another"]);
    expect(await page.evaluate(() => [Object.values(sessionStorage), localStorage.length, document.cookie])).toEqual([
      [token],
      0,
      "",
    ]);
    await expect(page).toHaveURL(/notes\?follow=1$/);
    await page.reload();
    await expect(page.getByText("This stream is encrypted")).toBeVisible();
  });
}
