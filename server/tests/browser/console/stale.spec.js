// Pages whose stream, basin or token someone else changes. A hidden tab does not poll, and one that is shown polls at once.
import { expect, hold, setHidden, streamRoute, test, uniqueName } from "./support.js";

const READING = ["Search", "Export", "Read link"];
const GONE = /was deleted|not found/;

test("no action reaches a later stream or basin of the same name", async ({ ui, page, standalone }) => {
  const cell = await standalone({ args: ["--deletion-grace=100ms"] });
  const { api } = cell;
  const basin = await api.createBasin();
  const route = streamRoute(basin, "s");
  const refused = async (action, fields) => {
    await ui.submit(action, fields);
    await expect(ui.dialog.getByRole("alert")).toContainText("deleted and created again");
    await ui.button("Cancel").click();
  };
  const expectUntouched = async () =>
    expect((await api.request("GET", "/v1/streams/s/records/tail", { basin })).tail.seq_num).toBe(0);
  await api.createStream(basin, "s");
  await api.append(basin, "s", ["old"]);
  const ops = ["read", "append", "trim"];
  const { token } = await api.issueToken({ basins: { exact: basin }, streams: { exact: "s" }, ops });
  await ui.open(cell, route, token);
  await expect(ui.bodies).toHaveText(["old"]);
  await api.recreateStream(basin, "s");
  await refused("Trim", { "Delete records before sequence number": "9" });

  await ui.button("Sign out").click();
  await ui.field("Access token").waitFor();
  await setHidden(page, true);
  await ui.signIn(cell.rootToken);
  await page.getByText("No records yet").waitFor();
  await api.recreateStream(basin, "s");
  await refused("Trim", { "Delete records before sequence number": "9" });
  for (const action of ["Fence", "Close", "Append"]) await refused(action);
  await expectUntouched();
  await setHidden(page, false);
  await expect(ui.alert).toContainText("deleted and created again");
  await expect(ui.actions).toHaveCount(0);

  await ui.link("Settings").click();
  await ui.field("Retention").fill("1s");
  await api.recreateStream(basin, "s");
  await refused("Delete stream");
  await ui.button("Save changes").click();
  await expect(ui.alert).toContainText("deleted and created again");
  await expectUntouched();

  await ui.go(`basins/${basin}/settings`);
  await ui.button("Delete basin").waitFor();
  await api.request("DELETE", `/v1/basins/${basin}`);
  await expect(() => api.createBasin({}, basin)).toPass({ intervals: [100] });
  await refused("Delete basin", { "Type the basin's name to confirm": basin });
});

test("Revoke spares a later token with the same ID", async ({ ui, cluster, api }) => {
  const id = uniqueName("reused");
  await api.issueToken({ ops: ["read"] }, { id });
  await ui.open(cluster, `tokens?prefix=${id}`);
  await ui.button(`Revoke ${id}`).click();
  await api.revokeToken(id);
  await api.issueToken({ ops: ["append"] }, { id });
  await ui.button("Revoke token").click();
  await expect(ui.alert).toContainText("now belongs to another token");
  expect((await api.request("GET", `/v1/access-tokens?prefix=${id}`)).access_tokens).toHaveLength(1);
});

test("a page notices new records, a close and a deletion", async ({ ui, page, cluster, stream }) => {
  await ui.open(cluster, stream.route);
  await expect(ui.button("Newer")).toBeDisabled();
  await ui.button("Append").waitFor();
  await stream.append([{ headers: [["", "close"]] }]);
  await setHidden(page, false);
  await expect(ui.actions).toHaveText([...READING, "Trim"]);
  await expect(ui.button("Newer")).toBeEnabled();
  await stream.request("DELETE");
  await setHidden(page, false);
  await expect(ui.actions).toHaveCount(0);
  await expect(ui.alert).toContainText(GONE);
  await ui.link("Settings").click();
  await expect(page.locator(".viewer")).toHaveCount(0);
  await expect(ui.alert).toContainText(GONE);
  await expect(ui.button("Delete stream")).toHaveCount(0);
});

test("a live tail drops records that have expired", async ({ ui, page, cluster, stream }) => {
  await stream.append(["expired", "kept"]);
  await ui.open(cluster, `${stream.route}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  // A node removes expired records only at its housekeeping.
  const poll = await hold(page, /summary=true/, () => setHidden(page, false));
  const json = await (await poll.fetch()).json();
  json.streams[0].summary.records = 1;
  await poll.fulfill({ json });
  await expect(ui.bodies).toHaveText(["kept"]);
});

test("an import or a deletion leaves no action to offer", async ({ ui, page, cluster, api, stream }) => {
  const { basin } = stream;
  const offersNothing = async (route, reason) => {
    await ui.go(route);
    await page.reload();
    await expect(ui.alert.first()).toContainText(reason);
    await expect(ui.actions).toHaveCount(0);
    await expect(ui.button(/^(Delete|Save)/)).toHaveCount(0);
  };
  const start = { seq_num: 0, timestamp: 0 };
  await api.request("PUT", "/v1/streams/copy/import", { basin, body: { origin: "test", start } });
  await api.request("PUT", `/v1/basins/${basin}/import`, { body: { importing: true, revision: 0 } });
  await ui.open(cluster, "");
  await offersNothing(streamRoute(basin, "copy"), "its basin is being imported");
  await offersNothing(`basins/${basin}`, "The basin is being imported");
  await offersNothing(`${streamRoute(basin, "copy")}/settings`, "its basin is being imported");
  await api.request("DELETE", `/v1/basins/${basin}`);
  await offersNothing(`basins/${basin}`, GONE);
  await offersNothing(`basins/${basin}/settings`, GONE);
});

test("a token that cannot list recognizes watches, queues and missing streams", async ({ ui, page, cluster, api }) => {
  const basin = await api.createBasin({ create_stream_on_read: true });
  for (const kind of ["watch", "queue"])
    await api.request("POST", "/v1/streams", { basin, body: { stream: kind, [kind]: { prefix: "s/" } } });
  const ops = ["read", "append", "fence", "trim"];
  const { token } = await api.issueToken({ basins: { exact: basin }, streams: { prefix: "" }, ops });
  await ui.open(cluster, streamRoute(basin, "watch"), token);
  await expect(ui.actions).toHaveText(READING);
  await ui.go(streamRoute(basin, "queue"));
  await expect(page.getByText("No streams here")).toBeVisible();
  await expect(ui.actions).toHaveCount(0);
  await ui.go(streamRoute(basin, "typo"));
  await expect(ui.alert).toContainText("Stream not found");
  expect((await api.request("GET", "/v1/streams", { basin })).streams).toHaveLength(2);
});
