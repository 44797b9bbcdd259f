import { expect, test } from "@playwright/test";

// The console's address of a basin with many streams, on a node without tokens.
const url = process.env.MILLRACE_BASIN_PAGE;

/** Records when a list first has rows. */
function watchRows() {
  window.nextRows = () =>
    new Promise((resolve) => {
      const before = document.querySelector("tbody .name")?.textContent;
      new MutationObserver(() => {
        const first = document.querySelector("tbody .name")?.textContent;
        if (first && first !== before) requestAnimationFrame(() => resolve(performance.now()));
      }).observe(document, { childList: true, subtree: true });
    });
  window.firstRows = window.nextRows();
}

// Times are printed, not asserted: they depend on the machine.
test("time to the first page of streams", { tag: "@slow" }, async ({ browser }) => {
  test.skip(!url, "needs MILLRACE_BASIN_PAGE");
  const times = { emptyCache: [], reload: [], fromBasins: [] };
  for (let round = 0; round < 9; round++) {
    const page = await browser.newPage();
    await page.addInitScript(watchRows);
    const open = (hash) =>
      page.evaluate(async (hash) => {
        const [start, rows] = [performance.now(), window.nextRows()];
        location.hash = hash;
        return (await rows) - start;
      }, hash);
    await page.goto(url);
    times.emptyCache.push(await page.evaluate(() => window.firstRows));
    await page.reload();
    times.reload.push(await page.evaluate(() => window.firstRows));
    await open("#/basins");
    times.fromBasins.push(await open(new URL(url).hash));
    await expect(page.locator("tbody .name")).toHaveCount(50);
    await page.close();
  }
  for (const [name, all] of Object.entries(times)) {
    const sorted = all.map(Math.round).sort((a, b) => a - b);
    console.log(`${name}: median ${sorted[4]} ms (${sorted[0]} to ${sorted[8]})`);
  }
});
