// A private HAProxy in front of nodes, with the timeouts of Debian's haproxy.cfg.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, expect } from "vitest";
import { freeAddress } from "../../browser/support/ports.js";
import { WORK } from "./nginx.js";
import { eventually } from "./support.js";

/**
 * Starts HAProxy for one file or suite.
 * @param {string[]} nodes Their origins.
 * @param {string[]} settings Further lines of its `listen` section.
 */
export async function startHaproxy(nodes, ...settings) {
  const address = await freeAddress();
  const file = join(WORK, `haproxy-${address}.cfg`);
  const lines = [
    ...["global", "maxconn 1000"],
    ...["defaults", "mode http", "timeout connect 5s", "timeout client 50s", "timeout server 50s"],
    ...["listen millrace", `bind ${address}`, ...settings],
    ...nodes.map((node, index) => `server node-${index + 1} ${new URL(node).host}`),
  ];
  writeFileSync(file, `${lines.join("\n")}\n`);
  const child = spawn("haproxy", ["-db", "-f", file]);
  child.stderr.pipe(process.stderr);
  await once(child, "spawn");
  afterAll(() => child.kill("SIGKILL"));
  const origin = `http://${address}`;
  await eventually(async () => expect((await fetch(`${origin}/readyz`)).status).toBe(200));
  return { origin };
}
