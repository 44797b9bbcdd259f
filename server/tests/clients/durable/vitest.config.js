// `make durable-streams` runs these tests, `make durable-kills` their long forms, and `make locations` those of that mode.

/** Prints the line that .ci/run counts. */
const countReporter = {
  onTestRunEnd(modules) {
    const count = (state) => modules.flatMap((module) => [...module.children.allTests(state)]).length;
    console.log(`test result: ${count("passed")} passed, ${count("failed")} failed, ${count("skipped")} skipped`);
  },
};

const project = (name, options) => ({ test: { name, hookTimeout: 120_000, ...options } });
const conformance = (shape, proxy) =>
  project(proxy ?? shape, {
    include: ["conformance.test.js"],
    provide: { shape, proxy },
    testTimeout: 60_000,
    sequence: { groupOrder: 1 },
  });

const oneCluster = [
  // Not "caching": a cache on every request turns HEAD into GET.
  ...(process.env.FULL
    ? [conformance("node", "default"), conformance("node", "documented")]
    : [conformance("node"), conformance("cluster")]),
  // Their load would disturb the suite's timing, so they come after it.
  project("clients", {
    include: ["{cuts,failover,proxy}.test.js", ...(process.env.FULL ? [] : ["clients.test.js"])],
    execArgv: ["--experimental-eventsource"],
    testTimeout: 600_000,
    sequence: { groupOrder: 2 },
  }),
  // The long form measures, so it runs alone.
  project("restarts", {
    include: ["restarts.test.js"],
    testTimeout: 120_000,
    sequence: { groupOrder: process.env.FULL ? 3 : 2 },
  }),
  ...(process.env.FULL
    ? [project("tls", { include: ["cuts.test.js"], provide: { tls: true }, sequence: { groupOrder: 2 } })]
    : []),
];

const locations = [
  conformance("forwarded"),
  ...["node", "cluster"].map((shape, index) =>
    project(shape, {
      include: ["locations/*.test.js"],
      provide: { shape },
      testTimeout: 600_000,
      sequence: { groupOrder: 2 + index },
    }),
  ),
];

export default ({ mode }) => ({
  test: {
    reporters: ["default", countReporter],
    silent: "passed-only",
    maxWorkers: mode === "locations" ? 1 : 2,
    projects: mode === "locations" ? locations : oneCluster,
  },
});
