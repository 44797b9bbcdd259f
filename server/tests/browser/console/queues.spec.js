import { expect, test } from "./support.js";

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
  await expect(page.locator(".page-head").getByRole("button")).toHaveCount(0);

  for (const name of ["s/a", "s/b", "s/c"]) {
    await api.createStream(basin, name);
    await api.append(basin, name, ["one", "two"]);
    await failNext();
  }
  const cells = (label) => page.locator(`td[data-label="${label}"]`);
  const confirm = async (name, action) => {
    await ui.button(name).click();
    await page.getByRole("dialog").getByRole("button", { name: action }).click();
  };
  await ui.button("Refresh").click();
  await expect(cells("Stream").first()).toHaveText("s/a<b>no</b>");
  await expect(cells("Lag")).toHaveText(["2", "2", "2"]);
  await confirm("Skip s/a", "Skip");
  await expect(cells("State")).toHaveText(["Idle", "Parked", "Parked"]);
  await confirm("Retry s/b", "Retry");
  await expect(cells("State")).toHaveText(["Idle", "Ready", "Parked"]);
  await confirm("Retry all parked", "Retry");
  await expect(cells("State")).toHaveText(["Idle", "Ready", "Ready"]);
  await failNext();
  await page.getByRole("radio", { name: "Parked" }).check({ force: true });
  await expect(cells("Attempts")).toHaveText(["1"]);
  await confirm("Skip all parked", "Skip");
  await expect(page.getByText("None has this state.")).toBeVisible();
  expect((await post("claim", {})).stream).toBe("s/c");

  await ui.go(`basins/${basin}`);
  await expect(page.locator("tbody small")).toHaveText(["Queue of prefix s/"]);
});
