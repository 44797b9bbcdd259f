// Search and export, which both read a whole stream.
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { BASE64, base64, expect, hold, numbers, setHidden, streamRoute, test, trimRecord } from "./support.js";

const SECOND_BATCH = /seq_num=1000&count=1000$/;
const hits = (ui) => ui.dialog.locator(".hits .seq");
const status = (ui) => ui.dialog.getByRole("status");

async function search(ui, text) {
  await ui.field("Text to find").fill(text);
  await ui.button("Search").click();
}

async function twoBatches(append) {
  await append(numbers(0, 1000));
  await append(numbers(1000, 1100));
}

async function exported(ui) {
  const [download] = await Promise.all([ui.page.waitForEvent("download"), ui.submit("Export")]);
  return readFileSync(await download.path(), "utf8");
}

test("an encrypted, trimmed stream is searched and exported", async ({ ui, page, cluster, api }) => {
  const basin = await api.createBasin({ stream_cipher: "aegis-256" });
  const key = base64(randomBytes(32));
  const append = (records, format) => api.append(basin, "s", records, { "s2-encryption-key": key, ...format });
  await api.createStream(basin, "s");
  await append(["café", "<b>CAFÉ</b>", { headers: [["at", "café"]] }, ...numbers(3, 150)]);
  await append([trimRecord(1)], BASE64);
  await ui.open(cluster, streamRoute(basin, "s"));
  await expect(ui.actions).toHaveText(["Read link", "Fence", "Trim", "Close"]);
  await ui.field("Encryption key").fill(key);
  await ui.button("Use key").click();
  await ui.button("Search").click();
  await search(ui, "café");
  await expect(status(ui)).toHaveText("Read 150 of 150 records. Found 2 matches.");
  await expect(ui.dialog.locator(".text")).toHaveText(["<b>CAFÉ</b>", "at: café"]);
  await expect(ui.alert).toHaveCount(0);
  await hits(ui).first().click();
  await expect(page.locator(".body")).toHaveText("<b>CAFÉ</b>");
  await expect(page).toHaveURL(/\?seq=1$/);

  await ui.button("Search").click();
  await expect(hits(ui)).toHaveText(["1", "2"]);
  await ui.field("Match case").check();
  await search(ui, "café");
  await expect(hits(ui)).toHaveText(["2"]);
  await ui.button("Done").click();
  expect(await exported(ui)).toMatch(/^\{"seq_num":1,.*CAFÉ(.*\n){149}$/);
  await ui.button("Forget key").click();
  await ui.field("Encryption key").fill(key);
  await ui.button("Use key").click();
  await ui.button("Search").click();
  await expect(ui.dialog).not.toContainText("café");
});

test("a search retries, can be canceled and continued, and pages its matches @slow", async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  await twoBatches(stream.append);
  await ui.open(cluster, stream.route, (await stream.token(["read"])).token);
  let reachable = false;
  await page.route(/seq_num=767&/, (route) => (reachable ? route.continue() : route.abort()));
  const expected = numbers(0, 1100).filter((body) => body.includes("7"));
  await ui.button("Search").click();
  await search(ui, "7");
  await expect(hits(ui)).toHaveText(expected.slice(0, 200));
  await ui.button("Next matches").click();
  await expect(status(ui)).toContainText(/Read 767 of 1,100 records.*Retrying/);
  await ui.button("Cancel").click();
  await expect(status(ui)).toContainText("Stopped after 200 matches");
  await stream.append([trimRecord(769), { body: base64("7, after the search began") }], BASE64);
  reachable = true;
  await ui.button("Continue").click();
  await expect(status(ui)).toContainText("Found 288 matches");
  await expect(hits(ui)).toHaveText(expected.slice(202));
  await expect(ui.alert).toContainText("2 records could not be searched");
});

test("an export is what the command line writes and accepts", async ({ ui, cluster, api, stream }) => {
  const { basin } = stream;
  const run = (verb, name, input) =>
    execFileSync(process.env.MILLRACE_BIN, [verb, `${basin}/${name}`, "--json", "--url", api.url()], {
      input,
      encoding: "utf8",
      env: { S2_ACCESS_TOKEN: cluster.rootToken },
    });
  const config = { timestamping: { uncapped: true } };
  await stream.request("PATCH", "", config);
  await api.createStream(basin, "copy", config);
  const bodies = ["", "\ufeffBOM", '"seq_num":1\r\n\0\b\x1b\x7f\\/\u2028\u202e🙂', [0xed, 0xa0, 0x80]];
  const records = [
    ...bodies.map((body) => ({ body: base64(body) })),
    ...["\ufeff", [0xff]].map((value) => ({
      headers: [["a", value].map(base64), ["a", ""].map(base64)],
      body: base64("text"),
    })),
    { timestamp: JSON.rawJSON("18446744073709551613") },
  ];
  await stream.append([...records, trimRecord(0)], BASE64);
  await ui.open(cluster, stream.route);
  const file = await exported(ui);
  expect(file).toContain('{"seq_num":6,"timestamp":18446744073709551613,"body":""}\n');
  expect(file).toBe(run("read", "events"));
  run("append", "copy", file);
  const stored = async (name) =>
    (await api.request("GET", `/v1/streams/${name}/records?seq_num=0&count=7`, { basin, headers: BASE64 })).records;
  expect(await stored("copy")).toEqual(await stored("events"));
});

test("an export that cannot be complete saves nothing", async ({ ui, page, standalone }) => {
  const cell = await standalone({ args: ["--deletion-grace=100ms"] });
  const { api } = cell;
  const basin = await api.createBasin();
  const append = (records, format) => api.append(basin, "s", records, format);
  await api.createStream(basin, "s");
  await twoBatches(append);
  await ui.open(cell, streamRoute(basin, "s"), null);
  // Otherwise the page could notice that the stream is replaced, and withdraw Export.
  await setHidden(page, true);
  await ui.signIn(cell.rootToken);
  const downloads = [];
  page.on("download", (download) => downloads.push(download));

  const overLimit = page.evaluate(async (basin) => {
    const { exportFile } = await import("./records/export.js");
    await exportFile({ basin, stream: "s" }, 1024, new AbortController().signal, () => {});
  }, basin);
  await expect(overLimit).rejects.toThrow("would exceed 1 KiB");
  for (const [interrupt, message] of [
    [() => ui.button("Cancel").click(), "Export canceled"],
    [() => api.recreateStream(basin, "s").then(() => twoBatches(append)), "deleted and created again"],
    [() => append([trimRecord(1050)], BASE64), "trimmed or expired before"],
  ]) {
    const request = await hold(page, SECOND_BATCH, () => ui.submit("Export"));
    await expect(status(ui)).toContainText("Read 1,000 of 1,100");
    await interrupt();
    await request.continue();
    await expect(page.getByText(message)).toBeVisible();
    await page.keyboard.press("Escape");
  }
  expect(await exported(ui)).toMatch(/^(.*\n){50}$/);
  expect(downloads).toHaveLength(1);
});
