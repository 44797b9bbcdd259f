import { BASE64, expect, setHidden, streamRoute, test, trimRecord } from "./support.js";

test("a queue is created, shows errors, and retries and skips parked streams", async ({ ui, page, cluster, api }) => {
  const basin = await api.createBasin();
  const post = (action, body) => api.request("POST", `/v1/streams/jobs/${action}`, { basin, body });
  const failNext = async () => post("fail", { lease: (await post("claim", {})).lease, error: "<b>no</b>" });
  await ui.open(cluster, `basins/${basin}`);
  await ui.button("New stream").click();
  await ui.field("Name").fill("jobs");
  await page.getByLabel("Create a watch").check();
  await page.getByLabel("Create a queue").check();
  await expect(page.getByLabel("Create a watch")).not.toBeChecked();
  await ui.field("Queued prefix").fill("s/");
  await ui.field("Max attempts").fill("1");
  await ui.button("Create stream").click();
  await expect(page.locator(".summary")).toContainText("prefix s/");
  await expect(ui.actions).toHaveCount(0);

  for (const name of ["s/a", "s/b", "s/c"]) {
    await api.createStream(basin, name);
    await api.append(basin, name, ["one", "two", "three"]);
    await failNext();
  }
  const cells = (label) => page.locator(`td[data-label="${label}"]`);
  await expect(cells("Stream").first()).toHaveText("s/a<b>no</b>");
  await expect(cells("Lag")).toHaveText(["3", "3", "3"]);
  await ui.button("Skip s/a").click();
  await ui.field("Also skip the 2 records waiting behind it").check();
  await ui.button("Skip").click();
  await expect(cells("State")).toHaveText(["Idle", "Parked", "Parked"]);
  await ui.submit("Retry s/b");
  await expect(cells("State")).toHaveText(["Idle", "Ready", "Parked"]);
  await ui.submit("Retry all parked");
  await expect(cells("State")).toHaveText(["Idle", "Ready", "Ready"]);
  await failNext();
  await page.getByRole("radio", { name: "Parked" }).check({ force: true });
  await expect(cells("Attempts")).toHaveText(["1"]);
  await ui.submit("Skip all parked");
  await expect(page.getByText("None has this state.")).toBeVisible();
  const jobs = [await post("claim", {}), await post("claim", {})];
  expect(jobs.map(({ stream, records }) => `${stream} ${records[0].body}`).sort()).toEqual(["s/b two", "s/c one"]);

  for (const { lease, next } of jobs) await post("ack", { lease, next });
  await post("seek", { streams: ["s/b", "s/c"].map((stream) => ({ stream, next: 3 })) });
  await api.createStream(basin, "s/d");
  await api.append(basin, "s/d", ["lost", "lost", "kept"]);
  await api.append(basin, "s/d", [trimRecord(2)], BASE64);
  const { lease, next } = await post("claim", {});
  await post("ack", { lease, next });
  await setHidden(page, false);
  await expect(page.locator(".summary")).toContainText("Removed unhandled2 records");

  await ui.go(`basins/${basin}`);
  await expect(page.locator("tbody small")).toHaveText(["Queue of prefix s/"]);
});

test("Skip changes nothing once its row is outdated", async ({ ui, page, standalone }) => {
  const cell = await standalone({ auth: false, args: ["--deletion-grace=100ms"] });
  const { api } = cell;
  const basin = await api.createBasin();
  const post = (action, body) => api.request("POST", `/v1/streams/jobs/${action}`, { basin, body });
  const park = async () => post("fail", { lease: (await post("claim", {})).lease });
  const position = async () => (await api.request("GET", "/v1/streams/jobs/watched", { basin })).streams[0].next;
  const fillAndPark = async () => {
    await api.append(basin, "s", ["0", "1", "2", "3", "4"]);
    await park();
  };
  const moveTo = async (next) => {
    await post("seek", { streams: [{ stream: "s", next }] });
    await park();
  };
  const queue = { prefix: "s", max_attempts: 1 };
  await api.request("POST", "/v1/streams", { basin, body: { stream: "jobs", queue } });
  await api.createStream(basin, "s");
  await fillAndPark();
  await ui.open(cell, streamRoute(basin, "jobs"), null);
  const next = page.locator('td[data-label="Next record"]');
  for (const [outdate, expected] of [
    [() => api.recreateStream(basin, "s").then(fillAndPark), 0],
    [() => moveTo(2), 2],
  ]) {
    await ui.button("Skip s").click();
    await outdate();
    await ui.button("Skip").click();
    await expect(ui.dialog).toBeHidden();
    expect(await position()).toBe(expected);
    await expect(page.getByText("Nothing was changed")).toBeVisible();
    await ui.button("Dismiss").click();
  }

  await test.step("a refresh keeps the focus, and the button acts on the new row", async () => {
    await expect(next).toHaveText("2");
    await setHidden(page, true);
    await ui.button("Skip s").focus();
    await moveTo(3);
    await setHidden(page, false);
    await expect(next).toHaveText("3");
    await expect(ui.button("Skip s")).toBeFocused();
    await ui.submit("Skip s");
    await expect(next).toHaveText("4");
  });
});

test("a stuck stream shows its worker and alarm, and can be freed", async ({ ui, page, cluster, api }) => {
  const basin = await api.createBasin();
  const post = (action, body) => api.request("POST", `/v1/streams/jobs/${action}`, { basin, body });
  await ui.open(cluster, `basins/${basin}`);
  await ui.button("New stream").click();
  await ui.field("Name").fill("jobs");
  await page.getByLabel("Create a queue").check();
  await ui.field("Queued suffix").fill(".chat");
  await ui.button("Create stream").click();
  await expect(page.locator(".summary")).toContainText("all streams with suffix .chat");
  await ui.button("Change max attempts").click();
  await ui.field("Max attempts").fill("7");
  await ui.button("Save").click();
  await expect(page.locator(".summary")).toContainText("Max attempts7");

  await api.createStream(basin, "a.chat");
  await api.append(basin, "a.chat", ["one"]);
  await post("claim", { worker: "<b>pod</b>", lease_secs: 600 });
  const cell = (label) => page.locator(`td[data-label="${label}"]`);
  await expect(cell("Worker")).toHaveText("<b>pod</b>");
  await expect(cell("Times")).toHaveText(/^Since .*Until /);
  await ui.button("End lease a.chat").click();
  await ui.button("End lease").click();
  await expect(cell("State")).toHaveText("Ready");
  const { lease, next, now, records } = await post("claim", {});
  expect(records).toHaveLength(1);
  await post("ack", { lease, next, alarm_at: now + 86_400_000 });
  await expect(cell("Times")).toHaveText(/^Alarm /);
});
