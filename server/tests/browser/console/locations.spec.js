import { expect, test } from "./support.js";

test("locations are offered and shown, and a member's console works without the home", async ({
  ui,
  page,
  standalone,
}) => {
  const [us, eu] = await Promise.all(["us", "eu"].map((name) => standalone({ args: [`--location=${name}`] })));
  const change = (cell, body) => cell.api.request("POST", "/v1/account", { body: { ...body, confirm: true } });
  const { code } = await change(us, { action: "add", location: "eu", url: eu.nodes[0].url, home_url: us.nodes[0].url });
  const creator = await us.api.issueToken({ basins: { prefix: "" }, ops: ["create-basin"] });
  await change(eu, { action: "join", code });

  await ui.open(eu, "basins", creator.token);
  await ui.submit("New basin", { Name: "us-orders" });
  await expect(ui.title).toHaveText("us-orders");
  await ui.button("Sign out").click();
  await ui.signIn(us.rootToken);
  await ui.go("basins");
  await ui.button("New basin").click();
  await expect(ui.field("Location")).toHaveValue("us");
  await ui.field("Location").selectOption("eu");
  await ui.field("Name").fill("eu-orders");
  await ui.button("Create basin").click();
  await expect(ui.title).toHaveText("eu-orders");
  await ui.go("basins");
  await expect(page.locator("td[data-label=Location]")).toHaveText(["eu", "us"]);
  await ui.go("cluster");
  const rows = page.getByRole("region", { name: "Locations" }).locator("tbody tr");
  await expect(rows).toHaveText([
    `eu · this clusterOKMember${eu.nodes[0].url}1`,
    `us · defaultOKHome${us.nodes[0].url}1`,
  ]);

  await us.nodes[0].kill();
  await ui.button("Sign out").click();
  await ui.signIn(us.rootToken);
  await expect(page.locator(".verdict")).toBeVisible();
  await expect(rows).toHaveText([/Failed to mirror/, /Unreachable/]);
  await ui.go("basins");
  await ui.field("Name of the basin").fill("eu-orders");
  await ui.button("Open").click();
  await ui.submit("New stream", { Name: "today" });
  await expect(ui.title).toHaveText("today");
});
