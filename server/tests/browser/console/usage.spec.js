import { expect, test } from "./support.js";

test("every period loads, even if the browser's clock is wrong", async ({ ui, page, cluster, stream }) => {
  await page.clock.setSystemTime(Date.now() + 86_400_000);
  await ui.open(cluster, "usage");
  await ui.link(stream.basin).click();
  await page.reload();
  for (const period of ["1 hour", "24 hours", "7 days", "30 days"]) {
    await ui.field(period).check();
    await expect(page.locator(".region:not([aria-busy]) .plot")).toHaveCount(6);
  }
  await ui.go(`${stream.route}/usage?range=30d`);
  await expect(page.locator(".plot")).toHaveCount(1);
});

// Nodes report usage once a minute.
test("charts show what was appended, also by keyboard and as a table", { tag: "@slow" }, async ({
  ui,
  page,
  cluster,
  stream,
}) => {
  await stream.append(["x".repeat(2040)]);
  await ui.open(cluster, `basins/${stream.basin}/usage`);
  const chart = page.getByRole("region", { name: "Bytes appended" });
  await expect(async () => {
    await ui.button("Refresh").click();
    await expect(chart).toContainText("2 KiB in total", { timeout: 5000 });
  }).toPass();
  await expect(page.locator("[aria-busy]")).toHaveCount(0);
  await chart.getByText("Show as table").click();
  await expect(chart.getByRole("cell").last()).toHaveText("2 KiB");
  const minute = await chart.getByRole("cell").first().textContent();
  const readings = [];
  for (let presses = 0; presses < 10; presses++) {
    await chart.getByRole("img").press("ArrowLeft");
    readings.push(await chart.locator(".headline").textContent());
  }
  expect(readings.filter((text) => !text.startsWith("0 B"))).toEqual([`2 KiB ${minute}`]);
});
