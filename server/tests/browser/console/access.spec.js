import { withProxy } from "./proxy.js";
import { expect, test, uniqueName } from "./support.js";

test("a token that can only read opens its stream by name, and each refusal is explained", async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  await stream.append(["mine"]);
  await ui.open(cluster, "", (await stream.token(["read"])).token);
  for (const [noun, name] of [
    ["basin", stream.basin],
    ["stream", "events"],
  ]) {
    await expect(ui.alert).toContainText(`This needs list-${noun}s`);
    await expect(ui.actions).toHaveCount(0);
    await ui.field(`Name of the ${noun}`).fill(name);
    await ui.button("Open").click();
  }
  await expect(ui.bodies).toHaveText(["mine"]);
  await expect(ui.actions).toHaveText(["Search", "Export", "Read link"]);
  await test.step("a node that cannot list permissions teaches them by its refusals", async () => {
    await page.route("**/v1/permissions?*", (route) => route.abort(), { times: 1 });
    await page.reload();
    await ui.submit("Append");
    await expect(ui.alert).toContainText("This needs append");
    await ui.button("Cancel").click();
    await expect(ui.actions).toHaveText(["Search", "Export", "Read link"]);
  });
  const refusals = {
    [`${stream.route}-other`]: "read",
    [`${stream.route}/settings`]: "get-stream-config",
    [`${stream.route}/usage`]: "stream-metrics",
    usage: "account-metrics",
    tokens: "list-access-tokens",
    cluster: "account-metrics",
  };
  for (const [route, permission] of Object.entries(refusals)) {
    await ui.go(route);
    await expect(ui.alert).toContainText(`This needs ${permission}`);
  }
});

test("a token that cannot read is offered no reads, and creates no stream", async ({ ui, cluster, api }) => {
  const basin = await api.createBasin({ create_stream_on_read: true });
  const ops = ["check-tail", "append", "fence", "trim"];
  const { token } = await api.issueToken({ basins: { exact: basin }, streams: { exact: "s" }, ops });
  await ui.open(cluster, `basins/${basin}/streams/s`, token);
  await expect(ui.alert).toContainText("This needs read");
  await expect(ui.actions).toHaveText(["Fence", "Trim", "Close", "Append"]);
  expect((await api.request("GET", "/v1/streams", { basin })).streams).toEqual([]);
});

test("the audit basin is offered no writes", async ({ ui, standalone }) => {
  const cell = await standalone({ auth: false, args: ["--audit=audit-log"] });
  await expect(() => cell.api.request("GET", "/v1/streams/events", { basin: "audit-log" })).toPass();
  await ui.open(cell, "basins/audit-log", null);
  await ui.link("events").waitFor();
  await expect(ui.actions).toHaveCount(0);
  await ui.link("events").click();
  await expect(ui.actions).toHaveText(["Search", "Export", "Read link"]);
  await ui.link("Settings").click();
  await ui.field("Retention").waitFor();
  await expect(ui.button(/^(Delete|Save)/)).toHaveCount(0);
});

test("a console whose code fails to load says what to do", async ({ ui, page, cluster }) => {
  await page.route("**/console/api/http.js", (route) => route.abort());
  await ui.open(cluster, "", null);
  await expect(page.getByText("reload the page")).toBeVisible();
});

test("an expired or revoked token leads to sign-in and back", async ({ ui, page, cluster, api, stream }) => {
  await stream.append(["a"]);
  const { id, token } = await stream.token(["read"]);
  await ui.open(cluster, `${stream.route}?format=hex&follow=1`, token);
  const url = page.url();
  await expect(ui.live).toHaveText("Live");
  await api.revokeToken(id);
  await expect(ui.alert).toContainText("expired or was revoked");
  await ui.field("Access token").fill(token);
  await ui.button("Sign in").click();
  await expect(ui.alert.last()).toContainText("Token not accepted");

  // On a slow machine the token can expire before it is used, so each attempt doubles its lifetime.
  let lifetime = 1500;
  await expect(async () => {
    lifetime *= 2;
    const brief = await stream.token(["read"], { expires_at: new Date(Date.now() + lifetime).toISOString() });
    await ui.field("Access token").fill(brief.token);
    await page.keyboard.press("Enter");
    await expect(ui.live).toHaveText("Live", { timeout: lifetime });
  }).toPass();
  await expect(ui.alert.locator("strong")).toHaveText("Your token has expired");
  await expect(ui.rows).toHaveCount(0);

  await ui.signIn(cluster.rootToken);
  await expect(ui.bodies).toHaveText(["61"]);
  await expect(ui.live).toHaveText("Live");
  expect(page.url()).toBe(url);
  await ui.button("Sign out").click();
  await expect(ui.title).toHaveText("Sign in");
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("a token is issued with the chosen scope, and revoked with its descendants", async ({
  ui,
  page,
  cluster,
  api,
  stream,
}) => {
  const id = uniqueName("app");
  const listed = async () => (await api.request("GET", `/v1/access-tokens?prefix=${id}`)).access_tokens;
  await ui.open(cluster, "tokens/new");
  await ui.field("Token ID").fill(id);
  await ui.field("Valid for").fill("2d");
  for (const [label, kind, name] of [
    ["Basins", "exact", stream.basin],
    ["Streams", "prefix", "ev"],
    ["Tokens", "prefix", id],
  ]) {
    await ui.field(label).selectOption(kind);
    await ui.field(`${label}: name or prefix`).fill(name);
  }
  await ui.button("Nothing").click();
  await ui.field("Stream read").check();
  await ui.field("issue-access-token").check();
  await ui.button("Issue token").click();
  const secret = await ui.snippet("Secret");
  const none = { read: false, write: false };
  expect((await listed())[0].scope).toEqual({
    basins: { exact: stream.basin },
    streams: { prefix: "ev" },
    access_tokens: { prefix: id },
    op_groups: { account: none, basin: none, stream: { read: true, write: false } },
    ops: ["issue-access-token"],
  });
  await api.withToken(secret).issueToken({ ops: ["read"] }, { id: `${id}/child` });
  await ui.button("Done").click();
  await page.getByRole("searchbox").fill(id);
  await expect(page.locator("tbody tr")).toHaveText([/ev\*.*stream: read.*In 2 days/, new RegExp(`Issued by ${id}`)]);
  expect(await page.content()).not.toContain(secret);
  await ui.button(`Revoke ${id}`).click();
  await ui.dialog.getByRole("checkbox").check();
  await ui.button("Revoke token").click();
  await expect(page.getByText("No matching tokens")).toBeVisible();
  expect(await listed()).toEqual([]);
});

test("the console and its read links work behind a path prefix", async ({ ui, cluster, stream }) => {
  await withProxy(cluster, async (proxy) => {
    await stream.append(["shared"]);
    await ui.open(proxy, stream.route);
    await expect(ui.bodies).toHaveText(["shared"]);
    await ui.submit("Create read link", { "Valid for": "10m" });
    const response = await fetch(await ui.snippet(/^URL/));
    expect((await response.json()).records).toMatchObject([{ body: "shared" }]);
  });
});
