// Content types, and text streams as joined text.
import { BASE64, base64, expect, numbers, streamRoute, test, trimRecord } from "./support.js";

const format = (ui, name) => ui.page.getByRole("radio", { name });
const shown = (ui) => expect.poll(async () => (await ui.page.locator(".passage").allTextContents()).join("(gap)"));
const byteByByte = (text) => Array.from(Buffer.from(text), (byte) => [byte]);

async function create(api, basin, type = "text/plain", name = "answer/é 1") {
  await api.request("PUT", `/b/${basin}/v1/stream/${name}`, { headers: { "content-type": type } });
  const record = (body) => (body.headers ? body : { body: base64(body) });
  return { route: streamRoute(basin, name), append: (bodies) => api.append(basin, name, bodies.map(record), BASE64) };
}

async function search(ui, text) {
  await ui.button("Search").click();
  await ui.field("Text to find").fill(text);
  await ui.page.keyboard.press("Enter");
}

test("a stream opens by its content type, unless the address has a format", async ({ ui, cluster, api, stream }) => {
  await ui.open(cluster, stream.route);
  await expect(format(ui, "Text")).toBeChecked();
  await ui.go((await create(api, stream.basin, "application/json")).route);
  await expect.poll(() => ui.snippet("Append a record")).toContain(`echo '"hello"' |`);
  for (const [index, [type, body, expected, query = ""]] of [
    ["application/json", "1", "JSON"],
    ["application/ld+json", "1", "JSON"],
    ["Text/Markdown; charset=utf-8", "a", "Joined"],
    ["application/x-ndjson", "1", "Joined"],
    ["image/png", "a", "Hex"],
    ["application/octet-stream", [0, 1], "Hex"],
    ["application/octet-stream", "a", "Text"],
    ["text/plain", "a", "Hex", "?format=hex"],
  ].entries()) {
    const { route, append } = await create(api, stream.basin, type, `s${index}`);
    await append([body]);
    await ui.go(route + query);
    await expect(ui.title).toHaveText(`s${index}`);
    await ui.page.getByText("Records 0 to 0").waitFor();
    await expect(format(ui, expected), type).toBeChecked();
  }
});

test("joined text is followed and searched across records", async ({ ui, page, cluster, api, stream }) => {
  const { route, append } = await create(api, stream.basin);
  const text = "<b>Café</b>\r\n\t👩\u200d💻";
  const bytes = byteByByte(text);
  await append(bytes.slice(0, 7));
  const { token } = await api.issueToken({ basins: { prefix: "" }, streams: { prefix: "" }, ops: ["read"] });
  await ui.open(cluster, `${route}?follow=1`, token);
  await shown(ui).toBe("<b>Caf");
  await append([...bytes.slice(7), { headers: [["", base64("fence")]], body: base64("writer") }]);
  await shown(ui).toBe(text);
  await page.locator(".passage").click();
  await expect(ui.live).toHaveText("Paused");
  await append(["\u202e", [0xc3], { headers: [["", base64("close")]] }]);
  await ui.button("Resume").click();
  await shown(ui).toBe(`${text}\\u{202e}\ufffd`);
  await expect(ui.live).toHaveText("Closed");

  await search(ui, "café</");
  await expect(ui.dialog.locator(".seq")).toHaveText(["3"]);
  await ui.dialog.locator("mark").click();
  await expect(page.locator(".passage mark")).toHaveText("Café</");
  await format(ui, "Text").check();
  await expect(ui.rows).toHaveCount(bytes.length + 4);
  await search(ui, "café");
  await expect(ui.dialog).toContainText("Found 0 matches");
  await ui.go(`${route}?seq=${bytes.length - 1}`);
  await shown(ui).toMatch(/^💻/u);
});

test("joined text is bounded, and paging loses no character or match", async ({ ui, page, cluster, api, stream }) => {
  const { route, append } = await create(api, stream.basin);
  const filler = `${"some words ".repeat(9)}\n`.repeat(2000);
  const last = `${filler}${numbers(0, 201).map((n) => `needle ${n}`)}`;
  await ui.open(cluster, `${route}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  await append(["trimmed", [...Buffer.from(filler), 0xc3], [0xa9, ...Buffer.from(last)]]);
  await page.getByText("Records 2 to 2").waitFor();
  await ui.button("Pause").click();
  await shown(ui).toBe(`é${last}`);
  await expect(page.locator(".foot")).toContainText("The rest is on other pages");
  await expect(page.getByRole("button", { name: /^Copy/ })).toHaveText(["Copy this part"]);
  await append([trimRecord(1)]);
  await ui.button("Older").click();
  await shown(ui).toBe(filler);
  await expect(page.getByRole("button", { name: /^Copy/ })).toHaveText(["Copy this part"]);
  await expect(page.locator(".gap")).toContainText("before 1 were trimmed");

  await search(ui, "needle");
  await expect(ui.dialog).toContainText("Stopped after 200 matches");
  await ui.button("Next matches").click();
  await expect(ui.dialog).toContainText("Found 201 matches");
  await ui.dialog.locator("mark").click();
  await expect(page.locator(".passage mark")).toBeInViewport();
  expect(await page.locator(".passage mark").evaluate((mark) => mark.nextSibling.data)).toBe(" 200");
});

test("a node without Express shows no warning and no request for it", async ({ ui, page, standalone }) => {
  const cell = await standalone({ auth: false });
  await ui.open(cell, (await create(cell.api, await cell.api.createBasin())).route, null);
  await expect(page.locator(".summary dd").nth(1)).toHaveText("Standard");
  await ui.go("cluster");
  await page.getByText("Healthy").waitFor();
  await expect(page.locator(".warn, .bad")).toHaveCount(0);
});
