import { test as base, expect, keepLogs, streamPath } from "../support/fixtures.js";

export { expect, hold, streamPath, uniqueName } from "../support/fixtures.js";

export const streamRoute = (basin, stream) => `basins/${basin}/streams/${encodeURIComponent(stream)}`;
export const numbers = (start, end) => Array.from({ length: end - start }, (_, index) => String(start + index));
export const base64 = (data) => Buffer.from(data).toString("base64");
export const BASE64 = { "s2-format": "base64" };

/** The console as a user sees it. */
class Console {
  constructor(page) {
    this.page = page;
    this.dialog = page.getByRole("dialog");
    this.alert = page.getByRole("alert");
    this.title = page.getByRole("heading", { level: 1 });
    this.live = page.getByRole("status", { name: "Live tail" });
    this.actions = page.locator(".page-head").getByRole("button");
    this.rows = page.locator(".record");
    this.seqs = this.rows.locator(".seq");
    this.bodies = this.rows.locator(".text");
    this.names = page.locator("tbody .name");
  }

  /** Opens a route and signs in, unless the token is null. */
  async open(cell, route, token = cell.rootToken) {
    await this.page.goto(`${cell.url}/console/#/${route}`);
    if (token) await this.signIn(token);
  }

  async signIn(token) {
    await this.field("Access token").fill(token);
    await this.page.keyboard.press("Enter");
    await expect(this.button("Sign out")).toBeVisible();
  }

  go(route) {
    return this.page.goto(`${this.page.url().split("#")[0]}#/${route}`);
  }

  field(label) {
    return this.page.getByLabel(label, { exact: true });
  }

  link(name) {
    return this.page.getByRole("main").getByRole("link", { name, exact: true });
  }

  /** In the dialog, if one has it. */
  button(name) {
    return this.page.getByRole("button", { name, exact: true }).last();
  }

  snippet(name) {
    return this.page.getByRole("figure", { name }).locator("pre").textContent();
  }

  /** Opens a dialog, fills it in and submits it. */
  async submit(opener, fields = {}) {
    await this.button(opener).click();
    for (const [label, value] of Object.entries(fields)) await this.field(label).fill(value);
    await this.dialog.locator("[type=submit]").click();
  }
}

export const test = base.extend({
  /** Also fails the test on a script error, a CSP violation, or a request to another origin. */
  ui: async ({ page }, use) => {
    const problems = [];
    let origin;
    let log = "";
    page.on("requestfailed", (request) => {
      log += `${request.url()}: ${request.failure()?.errorText}\n`;
    });
    page.on("pageerror", (error) => problems.push(error.stack));
    page.on("request", (request) => {
      const url = new URL(request.url());
      if (request.isNavigationRequest()) origin = url.origin;
      if (url.origin !== origin) problems.push(`foreign request: ${url}`);
    });
    page.on("response", (response) => {
      if (response.status() === 404 && response.url().includes("/console/"))
        problems.push(`missing: ${response.url()}`);
    });
    await page.addInitScript(() =>
      addEventListener("securitypolicyviolation", (event) => reportError(new Error(`CSP: ${event.violatedDirective}`))),
    );
    await use(new Console(page));
    await keepLogs("failed-requests", [{ log }]);
    expect(problems).toEqual([]);
  },

  /** An empty stream named `events`, in a basin of its own. */
  stream: async ({ api }, use) => {
    const basin = await api.createBasin();
    await api.createStream(basin, "events");
    const request = (method, suffix = "", body = undefined) =>
      api.request(method, streamPath("events") + suffix, { basin, body });
    await use({
      basin,
      route: streamRoute(basin, "events"),
      request,
      append: (records, headers) => api.append(basin, "events", records, headers),
      records: async () => (await request("GET", "/records?seq_num=0")).records,
      token: (ops, fields) => api.issueToken({ basins: { exact: basin }, streams: { exact: "events" }, ops }, fields),
    });
  },
});

/** Tells the page that its tab is hidden or visible. A headless tab is never really hidden. */
export function setHidden(page, hidden) {
  return page.evaluate((value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  }, hidden);
}

/** A trim command in base64. */
export const trimRecord = (before) => ({
  headers: [["", base64("trim")]],
  body: base64([0, 0, 0, 0, 0, 0, before >> 8, before & 255]),
});
