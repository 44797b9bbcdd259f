/** Prints a summary in the format of `cargo test`. */
export default class CountReporter {
  /** @type {import("@playwright/test/reporter").TestCase[]} */
  #tests = [];

  /**
   * @param {unknown} _config
   * @param {import("@playwright/test/reporter").Suite} suite
   */
  onBegin(_config, suite) {
    this.#tests = suite.allTests();
  }

  onExit() {
    const passed = this.#tests.filter((test) => test.outcome() === "expected").length;
    const skipped = this.#tests.filter((test) => test.outcome() === "skipped").length;
    console.log(`test result: ${passed} passed, ${this.#tests.length - passed - skipped} failed, ${skipped} skipped`);
  }
}
