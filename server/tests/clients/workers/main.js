// Runs each scenario for each kind of worker that it applies to, against a real node. `make clients` runs this.

import { after, describe, test } from "node:test";
import { Cell } from "../../browser/support/cell.js";
import calls from "./calls.js";
import scenarios from "./scenarios.js";
import { COMMANDS, PACKAGES, World } from "./world.js";
import writers from "./writers.js";

async function startNode() {
  const cell = new Cell();
  await cell.startStandalone({ args: ["--deletion-grace=100ms", "--housekeeping-interval=1s"] });
  return cell;
}

const shared = await startNode();
after(() => shared.stop());

describe("workers and packages", { concurrency: 10 }, () => {
  const all = [...scenarios, ...[...writers, ...calls].map((it) => ({ kinds: PACKAGES, ...it }))];
  for (const { name, kinds = Object.keys(COMMANDS), hasOwnNode, config, run } of all) {
    for (const kind of kinds) {
      test(`${kind}: ${name}`, async () => {
        const world = new World(kind, hasOwnNode ? await startNode() : shared);
        try {
          await world.setUp(config);
          await run(world);
        } catch (error) {
          const outputs = world.children.map((it) => it.output.slice(-3000));
          throw new Error([error.message, ...outputs].join("\n--- a worker's output:\n"), { cause: error });
        } finally {
          await world.tearDown();
          if (hasOwnNode) await world.cell.stop();
        }
      });
    }
  }
});
