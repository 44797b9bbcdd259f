// `make durable-streams` runs these tests.

/** Prints the line that .ci/run counts. */
const countReporter = {
  onTestRunEnd(modules) {
    const count = (state) => modules.flatMap((module) => [...module.children.allTests(state)]).length;
    console.log(`test result: ${count("passed")} passed, ${count("failed")} failed, ${count("skipped")} skipped`);
  },
};

const project = (name, options) => ({ test: { name, hookTimeout: 120_000, ...options } });
const conformance = (name) =>
  project(name, {
    include: ["conformance.test.js"],
    provide: { shape: name },
    testTimeout: 60_000,
    sequence: { groupOrder: 1 },
  });

export default {
  test: {
    reporters: ["default", countReporter],
    silent: "passed-only",
    maxWorkers: 2,
    projects: [
      conformance("node"),
      conformance("cluster"),
      // Their load would disturb the suite's timing, so they come after it.
      project("clients", {
        include: ["{clients,failover}.test.js"],
        testTimeout: 600_000,
        sequence: { groupOrder: 2 },
      }),
    ],
  },
};
