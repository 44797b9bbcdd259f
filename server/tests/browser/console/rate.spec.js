import { orders, repeat } from "./sample.js";
import { expect, setHidden, test } from "./support.js";

const PHASE_RECORDS = 150_000;

// Times are printed, not asserted: they depend on the machine.
test("following 5,000 records a second keeps memory flat", { tag: "@slow" }, async ({
  ui,
  page,
  context,
  cluster,
  stream,
}) => {
  test.setTimeout(900_000);
  await ui.open(cluster, `${stream.route}?format=json&follow=1`);
  await expect(ui.live).toHaveText("Live");
  const devtools = await context.newCDPSession(page);
  await devtools.send("Performance.enable", { timeDomain: "threadTicks" });
  await page.evaluate(() => {
    window.delays = [];
    const tick = (due) => {
      window.delays.push(performance.now() - due);
      setTimeout(tick, 20, performance.now() + 20);
    };
    tick(performance.now());
  });
  let sent = 0;
  const sample = async () => {
    const delays = await page.evaluate(() => window.delays.splice(0).sort((a, b) => a - b));
    await devtools.send("HeapProfiler.collectGarbage");
    const { metrics } = await devtools.send("Performance.getMetrics");
    await page.evaluate(() => window.delays.splice(0));
    return { sent, delays, ...Object.fromEntries(metrics.map(({ name, value }) => [name, value])) };
  };
  let before = await sample();
  const stop = repeat(50, async () => {
    await stream.append(orders(250));
    sent += 250;
  });
  const phases = [];
  try {
    for (const hidden of [false, false, true, false]) {
      await setHidden(page, hidden);
      await expect.poll(() => sent - before.sent, { timeout: 200_000 }).toBeGreaterThan(PHASE_RECORDS);
      const now = await sample();
      const seconds = now.Timestamp - before.Timestamp;
      phases.push({
        hidden,
        perSecond: Math.round((now.sent - before.sent) / seconds),
        heapKiB: Math.round(now.JSHeapUsedSize / 1024),
        nodes: now.Nodes,
        busyPercent: Math.round((100 * (now.TaskDuration - before.TaskDuration)) / seconds),
        p99DelayMs: Math.round(now.delays[Math.floor(now.delays.length * 0.99)]),
        maxDelayMs: Math.round(now.delays.at(-1)),
        behind: hidden ? null : sent - 1 - Number(await ui.seqs.last().textContent()),
      });
      before = now;
    }
  } finally {
    await stop();
  }
  console.table(phases);
  await expect(ui.seqs.last()).toHaveText(String(sent - 1));
  const pauseMs = await ui.button("Pause").evaluate((button) => {
    const start = performance.now();
    button.click();
    return performance.now() - start;
  });
  console.log(`Pausing took ${Math.round(pauseMs)} ms`);
  for (const { heapKiB, nodes } of phases) {
    expect(heapKiB).toBeLessThan(phases[0].heapKiB + 4096);
    expect(nodes).toBeLessThan(20_000);
  }
});
