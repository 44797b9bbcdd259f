import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { BASE64, base64, expect, numbers, streamPath, streamRoute, test, trimRecord, uniqueName } from "./support.js";

test("create, append and inspect with the keyboard alone", async ({ ui, page, cluster, api }) => {
  const { keyboard } = page;
  const activate = async (target) => {
    for (let presses = 0; !(await target.evaluate((element) => element.matches(":focus"))); presses++) {
      expect(presses).toBeLessThan(20);
      await keyboard.press("Tab");
    }
    await keyboard.press("Enter");
  };
  const basin = uniqueName("keys");
  await ui.open(cluster, "");
  for (const [action, name] of [
    ["New basin", basin],
    ["New stream", "a/b"],
  ]) {
    await activate(ui.button(action));
    await keyboard.type(`${name}\n`);
    await expect(ui.title).toHaveText(name);
  }
  await activate(ui.button("Append"));
  await keyboard.type("héllo");
  await activate(ui.button("Add header"));
  await keyboard.type("kind");
  await keyboard.press("Control+Enter");
  await expect(ui.bodies).toHaveText(["héllo"]);
  await expect(ui.button("Append")).toBeFocused();
  await keyboard.press("/");
  await expect(ui.field("Position")).toBeFocused();
  await activate(page.locator(".scroller"));
  await keyboard.press("ArrowDown");
  await keyboard.press("Enter");
  await expect(page.locator(".body")).toHaveText("héllo");
  const { records } = await api.request("GET", `${streamPath("a/b")}/records?seq_num=0`, { basin });
  expect(records).toMatchObject([{ body: "héllo", headers: [["kind", ""]] }]);
});

test("a new basin keeps its records unless a retention is chosen", async ({ ui, page, cluster, api }) => {
  await ui.open(cluster, "");
  for (const [fields, result, retention_policy] of [
    [{}, "keep records forever", { infinite: {} }],
    [{ Retention: "12h" }, "keep records for 12h", { age: 43_200 }],
  ]) {
    const basin = uniqueName("kept");
    await ui.go("basins");
    await ui.submit("New basin", { Name: basin, ...fields });
    await expect(ui.title).toHaveText(basin);
    await api.createStream(basin, "s");
    expect((await api.request("GET", "/v1/streams/s", { basin })).retention_policy).toEqual(retention_policy);
    await expect(page.getByText(result)).toBeVisible();
  }
});

test("a watch is created, shows its prefix and offers no writes", async ({ ui, page, cluster, stream }) => {
  const list = `basins/${stream.basin}`;
  const create = async (name, prefix) => {
    await ui.go(list);
    await ui.button("New stream").click();
    await ui.field("Name").fill(name);
    await page.getByText("Override the basin's defaults").click();
    // The server would refuse this for a watch.
    await ui.field("Delete when empty").fill("1h");
    await page.getByLabel("Create a watch").check();
    await expect(ui.field("Delete when empty")).toBeHidden();
    await ui.field("Watched prefix").fill(prefix);
    await ui.button("Create stream").click();
  };
  await ui.open(cluster, list);
  await create("all", "");
  await expect(page.locator(".summary")).toContainText("all streams");
  await create("inbox", "ev");
  await expect(page.locator(".summary")).toContainText("prefix ev");
  await expect(ui.actions).toHaveText(["Search", "Export", "Read link"]);
  await ui.button("Follow").click();
  await stream.append(["hello"]);
  await expect(ui.bodies.last()).toContainText("events");

  await ui.link("Settings").click();
  await ui.field("Retention").fill("2h");
  await ui.button("Save changes").click();
  await expect(page.getByText("Configuration saved.")).toBeVisible();
  await expect(page.locator(".fields label:visible")).toHaveText(["Retention", "Storage class"]);
  await ui.go(list);
  await expect(page.locator("tbody small")).toHaveText(["Watch of all streams", "Watch of prefix ev"]);

  // An older node ignores the field.
  await page.route("**/v1/streams", (route) => route.continue({ postData: { stream: "plain" } }));
  await create("plain", "");
  await expect(ui.alert).toContainText("does not support watches and created a plain stream");
});

test("a prefix that looks like a pattern or a path gets a warning", async ({ ui, page, cluster, stream }) => {
  const { basin } = stream;
  const check = async (control) => {
    await control.fill("chats/*");
    await expect(ui.alert).toHaveText(/including the \*Did you mean chats\/\?/);
    await control.fill(`s2://${basin}/logs/`);
    await expect(ui.alert).toHaveText(/including the basin's nameDid you mean logs\/\?/);
    await control.fill(`${basin}-logs/`);
    await expect(ui.alert).toHaveCount(0);
  };
  await ui.open(cluster, `basins/${basin}`);
  await check(page.getByRole("searchbox"));
  await ui.button("New stream").click();
  await page.getByLabel("Create a watch").check();
  await check(ui.field("Watched prefix"));
  await page.getByLabel("Create a queue").check();
  await check(ui.field("Queued prefix"));
  await ui.go("tokens/new");
  await ui.field("Basins").selectOption("exact");
  await ui.field("Basins: name or prefix").fill(basin);
  await ui.field("Streams").selectOption("prefix");
  await check(ui.field("Streams: name or prefix"));
});

test("search and paging are kept in the URL", async ({ ui, page, cluster, api, stream }) => {
  const names = numbers(100, 153).map((number) => `a+b/${number}`);
  await Promise.all(names.map((name) => api.createStream(stream.basin, name)));
  await ui.open(cluster, `basins/${stream.basin}`);
  await page.getByRole("searchbox").fill("a+b/");
  await expect(page).toHaveURL(/prefix=/);
  await ui.button("Next").click();
  await page.reload();
  await expect(ui.names).toHaveText(names.slice(50));
  await expect(ui.button("Next")).toBeDisabled();
  await ui.button("Previous").click();
  await expect(ui.names).toHaveText(names.slice(0, 50));
  await page.goBack();
  await expect(ui.names).toHaveText(names.slice(50));
});

test("latest first sorts across pages, and says when there are too many", async ({ ui, page, standalone }) => {
  const cell = await standalone({ auth: false });
  const { api } = cell;
  const basin = await api.createBasin();
  const names = numbers(100, 202).map((number) => `chat/${number}`);
  await Promise.all(names.map((name) => api.createStream(basin, name)));
  // The last name is on the API's second page. Streams without a write count from their creation, which is later.
  await api.append(basin, "chat/100", [{ body: "", timestamp: 1000 }]);
  await api.append(basin, "chat/150", [{ body: "", timestamp: 2000 }]);
  await api.append(basin, "chat/201", ["now"]);
  await ui.open(cell, `basins/${basin}`, null);
  await page.getByRole("radio", { name: "Latest first" }).check();
  await expect(ui.names.first()).toHaveText("chat/201");
  await page.reload();
  await expect(ui.names.first()).toHaveText("chat/201");
  await ui.button("Next").click();
  await expect(ui.names.first()).not.toHaveText("chat/201");
  await api.append(basin, "chat/100", ["a write while paging"]);
  await ui.button("Next").click();
  await expect(ui.names).toHaveText(["chat/150", "chat/100"]);
  await ui.button("First").click();
  await expect(ui.names.first()).toHaveText("chat/100");

  for (let start = 0; start < 899; start += 100) {
    await Promise.all(numbers(start, Math.min(start + 100, 899)).map((name) => api.createStream(basin, name)));
  }
  await ui.button("Refresh").click();
  await expect(ui.alert).toContainText("Too many streams to sort");
  await expect(ui.names.first()).toHaveText("0");
  await page.getByRole("searchbox").fill("chat/");
  await expect(ui.names.first()).toHaveText("chat/100");
  await expect(ui.names.nth(1)).toHaveText("chat/201");
  await expect(ui.alert).toHaveCount(0);
});

test("configuring sends only what changed", async ({ ui, page, cluster, api, stream }) => {
  const save = async () => {
    const [response] = await Promise.all([
      page.waitForResponse((r) => r.request().method() === "PATCH"),
      ui.button("Save changes").click(),
    ]);
    return response.request().postDataJSON();
  };
  await ui.open(cluster, `${stream.route}/settings`);
  await ui.field("Retention").fill("soon");
  await ui.field("Timestamps").selectOption("arrival");
  await ui.button("Save changes").click();
  await expect(ui.alert).toContainText("Retention must be a duration");
  await stream.request("PATCH", "", { timestamping: { uncapped: true } });
  await ui.field("Retention").fill("36h");
  expect(await save()).toEqual({ retention_policy: { age: 129_600 }, timestamping: { mode: "arrival" } });
  await expect(ui.field("Future timestamps")).toHaveValue("true");
  await ui.field("Retention").clear();
  expect(await save()).toEqual({ retention_policy: null });
  await expect(ui.field("Retention")).toHaveValue("7d");

  await ui.go(`basins/${stream.basin}/settings`);
  await ui.field("Create missing streams on read").check();
  await ui.field("Retention").fill("forever");
  const changes = { create_stream_on_read: true, default_stream_config: { retention_policy: { infinite: {} } } };
  expect(await save()).toEqual(changes);
  expect(await api.request("GET", `/v1/basins/${stream.basin}`)).toMatchObject(changes);

  await test.step("looking at a missing stream does not create it", async () => {
    await ui.go(streamRoute(stream.basin, "typo"));
    await expect(ui.alert).toContainText("Stream not found");
    expect((await api.request("GET", "/v1/streams", { basin: stream.basin })).streams).toHaveLength(1);
  });
});

test("fence, trim and delete need confirmation", async ({ ui, page, cluster, api, stream }) => {
  await stream.append(numbers(0, 3));
  await stream.request("PATCH", "", { timestamping: { mode: "client-require" } });
  await ui.open(cluster, stream.route);
  await ui.submit("Fence", { "New fencing token": "writer-2" });
  await expect(ui.rows.last()).toContainText("Set the fencing token to writer-2");
  await ui.submit("Trim", { "Delete records before sequence number": "2" });
  await expect(ui.rows.last()).toContainText("Delete the records before 2");
  await expect(ui.seqs).toHaveText(numbers(2, 5));

  await ui.button("Append").click();
  await page.getByText("Conditions and timestamp").click();
  await ui.field("Timestamp").fill("1");
  await ui.field("Fencing token").fill("writer-1");
  await ui.button("Append").click();
  await expect(ui.alert).toContainText('fencing token is "writer-2"');

  await ui.go(`${stream.route}/settings`);
  await ui.button("Delete stream").click();
  await page.keyboard.press("Enter");
  await expect(ui.dialog).toBeHidden();
  expect(await stream.records()).toHaveLength(3);
  await ui.submit("Delete stream");
  await expect(ui.title).toHaveText(stream.basin);
  await expect(stream.records()).rejects.toThrow(/stream_(not_found|deletion_pending)/);

  await ui.link("Settings").click();
  await ui.submit("Delete basin", { "Type the basin's name to confirm": "another" });
  await expect(ui.alert).toHaveText("The name does not match.");
  await ui.dialog.getByRole("textbox").fill(stream.basin);
  await page.keyboard.press("Enter");
  await expect(ui.title).toHaveText("Basins");
  await expect(api.createStream(stream.basin, "late")).rejects.toThrow(/basin_(not_found|deletion_pending)/);
});

test("bad addresses and a page that fails to load are explained", { tag: "@slow" }, async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  await ui.open(cluster, "basins/%E0%A4");
  await expect(ui.title).toHaveText("Page not found");
  const problems = {
    [`${stream.route}?seq=-1&time=x`]: "must be a whole number",
    [streamRoute(stream.basin, "..")]: "not a valid name",
    "basins/日本": "invalid characters",
  };
  for (const [route, message] of Object.entries(problems)) {
    await ui.go(route);
    await expect(ui.alert).toContainText(message);
  }
  await page.route("**/tokens/list.js", (route) => route.abort(), { times: 1 });
  await ui.go("tokens");
  await ui.button("Reload").click();
  await expect(ui.title).toHaveText("Tokens");
});

for (const auth of [false, true]) {
  test(`the first commands work with authentication ${auth ? "on" : "off"}`, async ({
    ui,
    page,
    context,
    standalone,
  }) => {
    const cell = await standalone({ auth });
    await context.grantPermissions(["clipboard-read", "clipboard-write"]);
    const runAll = async (heading) => {
      await expect(page.getByText(heading)).toBeVisible();
      let script = 'millrace() { "$MILLRACE_BIN" "$@"; }\n';
      for (const copy of await page.getByRole("button", { name: /^Copy/ }).all()) {
        await copy.click();
        script += `${await page.evaluate(() => navigator.clipboard.readText())}\n`;
      }
      expect(script).not.toContain(cell.rootToken);
      const env = { MILLRACE_BIN: process.env.MILLRACE_BIN, S2_ACCESS_TOKEN: cell.rootToken };
      expect((await promisify(execFile)("sh", ["-ec", script], { env })).stdout).toMatch(/^hello$/m);
    };
    await ui.open(cell, "", auth ? cell.rootToken : null);
    await runAll("No basins yet");
    await ui.button("Refresh").click();
    await expect(ui.names).toHaveText(["my-basin"]);
    const name = "it's $HOME/(a) [1-2]*!";
    await cell.api.createStream("my-basin", name);
    await ui.go(`${streamRoute("my-basin", name)}?follow=1`);
    await runAll("No records yet");
    await expect(ui.bodies).toHaveText(["hello"]);
  });
}

test("spaces around a name are visible", async ({ ui, cluster, api }) => {
  const basin = await api.createBasin();
  await api.createStream(basin, " a b ");
  await ui.open(cluster, `basins/${basin}`);
  await expect(ui.names).toHaveText(["␣a b␣"]);
});

test("the list says what each stream holds, and a stream names its class in effect", async ({
  ui,
  page,
  cluster,
  api,
  stream,
}) => {
  const { basin } = stream;
  await api.createStream(basin, "unused", { storage_class: "standard" });
  await stream.append(numbers(0, 5).map((body) => ({ body, timestamp: 1 })));
  const timestamp = new Date(2024, 4, 6, 7, 8, 9).getTime();
  await stream.append(
    [
      { ...trimRecord(3), timestamp },
      { headers: [["", base64("close")]], timestamp },
    ],
    BASE64,
  );
  const cells = page.locator("td:not(:last-child)");
  await ui.open(cluster, `basins/${basin}`);
  await expect(cells).toHaveText([
    "eventsClosed",
    "4",
    /^[1-9]\d* B$/,
    "2024-05-06 07:08:09",
    "unused",
    "0",
    "0 B",
    "Never",
  ]);
  await ui.link("unused").click();
  await expect(page.locator(".summary")).toContainText("Express (Standard requested)");

  await ui.go(`basins/${basin}`);
  await ui.button("Sign out").click();
  await ui.signIn((await stream.token(["list-streams"])).token);
  await expect(cells).toHaveText(["events", "Unknown", "Unknown", "Unknown"]);
});

test("the list and the stream's page give expiry, content type and fork source", async ({
  ui,
  page,
  cluster,
  api,
  stream,
}) => {
  const create = (name, headers) => api.request("PUT", `/b/${stream.basin}/v1/stream/${name}`, { headers });
  await create("origin", { "content-type": "text/plain", "stream-expires-at": "2099-06-15T00:00:00Z" });
  await create("branch", {
    "content-type": "text/plain",
    "stream-forked-from": "/v1/stream/origin",
    "stream-ttl": "7200",
  });
  await ui.open(cluster, `basins/${stream.basin}`);
  await expect(page.getByText("text/plain · expires 2099-06")).toBeVisible();
  await expect(page.getByText("text/plain · expires after 2h idle · fork of origin")).toBeVisible();
  await page.getByRole("link", { name: "branch" }).click();
  await expect(page.locator(".facts dd")).toContainText(["after 2h idle", "text/plain", "origin"]);
});
