// Writes every page in three looks to test-results/console, or to MILLRACE_SHOTS.
import { randomBytes } from "node:crypto";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { Cell } from "../support/cell.js";
import { moveStream } from "./move.js";
import { orders, repeat } from "./sample.js";
import { BASE64, base64, expect, streamRoute, test } from "./support.js";

const LOOKS = { dark: [1360, 798], narrow: [390, 844], light: [1360, 798] };
const BASIN = "shop-production";
const STREAMS = ["orders/eu", "orders/us", "orders/apac", "payments/captured", "inventory/berlin", "search/queries"];
const ORDERS = streamRoute(BASIN, "orders/eu");

async function shoot(page, name) {
  const directory = process.env.MILLRACE_SHOTS ?? join(test.info().project.outputDir, "console");
  await expect(page.locator("[aria-busy], .loading:visible")).toHaveCount(0);
  await page.mouse.move(0, 0);
  for (const [look, [width, height]] of Object.entries(LOOKS)) {
    await page.setViewportSize({ width, height });
    await page.emulateMedia({ colorScheme: look === "dark" ? "dark" : "light" });
    const fullPage = (await page.getByRole("dialog").count()) === 0;
    await page.screenshot({ path: join(directory, `${name}-${look}.png`), fullPage, caret: "initial" });
    expect.soft(await page.evaluate(() => document.documentElement.scrollWidth), `${name}-${look} fits`).toBe(width);
  }
}

async function populate(api) {
  for (const name of [BASIN, "shop-staging", "agent-sessions", "build-logs"]) await api.createBasin({}, name);
  await api.createBasin({ stream_cipher: "aegis-256" }, "customer-data");
  await api.createStream("customer-data", "profiles");
  for (const name of [...STREAMS, "webhooks/inbound", "webhooks/failed"]) await api.createStream(BASIN, name);
  await api.append(BASIN, "orders/eu", orders(1000));
  const bodies = [
    "",
    "",
    "",
    "delivery 8841 accepted",
    "\x1b[31mtimeout\x1b[0m after 30 s\n",
    "<b>invoice</b>\u202efdp.exe",
    randomBytes(96),
    "1\ufe0f\u20e3 🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f} 👩🏽\u200d💻 می\u200cخواهم क्\u200dष",
  ];
  const commands = [
    ["fence", "worker-7"],
    ["trim", [0, 0, 0, 0, 0, 0, 0, 2]],
  ].map(([name, body]) => ({ headers: [["", base64(name)]], body: base64(body) }));
  await api.append(BASIN, "webhooks/inbound", [...bodies.map((body) => ({ body: base64(body) })), ...commands], BASE64);
  await api.append(BASIN, "webhooks/inbound", [{ headers: [["", "close"]] }]);
  await api.request("PUT", "/b/agent-sessions/v1/stream/answer", { headers: { "content-type": "text/plain" } });
  await api.append("agent-sessions", "answer", "Your order left Zürich today.\n\nIt arrives on Monday.".split(/\b/));
  const scope = { basins: { exact: BASIN }, streams: { prefix: "orders/" } };
  const expires_at = new Date(Date.now() + 30 * 86_400_000).toISOString();
  await api.issueToken(
    { ...scope, op_groups: { stream: { read: true, write: true } }, ops: ["create-stream"] },
    { id: "checkout", expires_at },
  );
  await api.issueToken({ basins: { prefix: "shop-" }, ops: ["basin-metrics", "account-metrics"] }, { id: "billing" });
  return await api.issueToken(
    { ...scope, ops: ["read"] },
    { id: "order-tracker", expires_at, auto_prefix_streams: true },
  );
}

/** A new cell has no history, so this fills the node's own series with an hour of made-up values. */
async function inventUsage(route) {
  const json = await (await route.fetch()).json();
  const query = new URL(route.request().url()).searchParams;
  const [start, end, phase] = [Number(query.get("start")), Number(query.get("end")), query.get("set").length];
  for (const [index, { accumulation, gauge }] of json.values.slice(0, 3).entries()) {
    const series = accumulation ?? gauge ?? {};
    const scale = (series.unit === "bytes" ? 9e6 : 800) / (1 + 3 * index);
    series.values = Array.from({ length: Math.ceil((end - start) / 60) }, (_, x) => [
      start + 60 * x,
      Math.round(scale * (gauge ? 400 + 3 * x : 3 + Math.sin(x / 9 + phase) + Math.sin(x * x) / 3)),
    ]);
  }
  await route.fulfill({ json });
}

async function tour(ui, page, cell, limited) {
  const pages = {
    basins: "basins",
    streams: `basins/${BASIN}`,
    "basin-usage": `basins/${BASIN}/usage`,
    "basin-settings": `basins/${BASIN}/settings`,
    "stream-usage": `${ORDERS}/usage`,
    "stream-settings": `${ORDERS}/settings`,
    "stream-text": streamRoute("agent-sessions", "answer"),
    "stream-empty": streamRoute(BASIN, "webhooks/failed"),
    "stream-encrypted": streamRoute("customer-data", "profiles"),
    "stream-missing": streamRoute(BASIN, "orders/uk"),
    tokens: "tokens",
    "token-new": "tokens/new",
    usage: "usage",
    live: `${ORDERS}?format=json&follow=1`,
  };
  for (const [name, route] of Object.entries(pages)) {
    await ui.go(route);
    if (name === "live") await page.getByText("records/s").waitFor();
    await shoot(page, name);
  }
  await expect(ui.live).toHaveText("Live");
  for (const [name, route] of [
    ["json", `${ORDERS}?format=json&seq=500`],
    ["mixed", streamRoute(BASIN, "webhooks/inbound")],
  ]) {
    await ui.go(route);
    await ui.rows.nth(4).click();
    await shoot(page, `records-${name}`);
  }
  for (const [route, action] of [
    ["basins", "New basin"],
    ["tokens", "Revoke checkout"],
    [ORDERS, "Append"],
    [ORDERS, "Trim"],
    [ORDERS, "Export"],
  ]) {
    await ui.go(route);
    await ui.button(action).click();
    await shoot(page, `dialog-${action.toLowerCase().replace(" ", "-")}`);
    await page.keyboard.press("Escape");
  }
  await ui.button("Search").click();
  await page.keyboard.type("zürich\n");
  await page.getByText(/(Found|Stopped after) \d+ matches/).waitFor();
  await shoot(page, "dialog-search");
  await page.keyboard.press("Escape");
  await ui.submit("Create read link");
  await ui.button("Done").waitFor();
  await shoot(page, "dialog-read-link");
  await ui.go("cluster");
  // Lets the load charts collect some history.
  for (let polls = 0; polls < 10; polls++) {
    await page.waitForResponse("**/v1/cell");
    if (polls === 3) await moveStream(cell, BASIN, "search/queries");
  }
  await shoot(page, "cluster");
  await cell.nodes[2].kill();
  await page.getByText("unavailable as a result").first().waitFor();
  await shoot(page, "cluster-degraded");
  await ui.go("basins");
  await ui.button("Sign out").click();
  await ui.signIn(limited.token);
  await shoot(page, "limited-token");
}

test("screenshots of every page", { tag: "@slow" }, async ({ ui, page }) => {
  test.setTimeout(900_000);
  const cell = new Cell();
  let stop;
  try {
    const backups = join(cell.directory, "backups");
    mkdirSync(backups);
    await cell.startCluster({ args: [`--backup=file://${backups}`, "--backup-every=30s"] });
    await ui.open(cell, "", null);
    await ui.title.waitFor();
    await shoot(page, "sign-in");
    await ui.signIn(cell.rootToken);
    await shoot(page, "first-commands");
    const limited = await populate(cell.api);
    await page.route(/\/v1\/metrics/, inventUsage);
    let turn = 0;
    stop = repeat(250, async () => {
      await cell.api.append(BASIN, STREAMS[0], orders(1 + (turn % 4)));
      await cell.api.append(BASIN, STREAMS[1 + (turn % 5)], orders(10 + (turn++ % 5) * (turn % 70)));
    });
    await tour(ui, page, cell, limited);
  } finally {
    await stop?.();
    await cell.stop();
  }
});
