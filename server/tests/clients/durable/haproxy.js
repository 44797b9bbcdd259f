// A private HAProxy in front of nodes.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, expect } from "vitest";
import { freeAddress } from "../../browser/support/ports.js";
import { WORK, withNodes } from "./nginx.js";
import { eventually } from "./support.js";

/**
 * Starts HAProxy for one file or suite, with the timeouts of Debian's haproxy.cfg.
 * @param {string[]} nodes Their origins.
 * @param {string[]} settings Further lines of its `listen` section.
 */
export async function startHaproxy(nodes, ...settings) {
  const address = await freeAddress();
  const lines = [
    ...["global", "maxconn 1000"],
    ...["defaults", "mode http", "timeout connect 5s", "timeout client 50s", "timeout server 50s"],
    ...["listen millrace", `bind ${address}`, ...settings],
    ...nodes.map((node, index) => `server node-${index + 1} ${new URL(node).host}`),
  ];
  return start(address, `${lines.join("\n")}\n`);
}

/**
 * Starts HAProxy with deploy/haproxy/haproxy.cfg. `origin` serves HTTP/1.1, and `secureOrigin` also HTTP/2.
 * @param {string[]} nodes Their origins.
 */
export async function startDocumentedHaproxy(nodes) {
  const [address, secure] = [await freeAddress(), await freeAddress()];
  const read = (name) => readFileSync(join(WORK, name), "utf8");
  const certificate = join(WORK, `haproxy-${address.split(":")[1]}.pem`);
  writeFileSync(certificate, read("millrace.pem") + read("millrace.key"));
  // The test's namespace has only one user, and may have fewer open files.
  const text = withNodes(read("haproxy.cfg"), nodes)
    .replace(/^ +(chroot|user|group|log) .*\n/gm, "")
    .replace("maxconn 10000", "maxconn 1000")
    .replace("bind :443", `bind ${address}\nbind ${secure}`)
    .replace("/etc/haproxy/millrace.pem", certificate);
  return { ...(await start(address, text)), secureOrigin: `https://${secure}` };
}

async function start(address, configuration) {
  const file = join(WORK, `haproxy-${address}.cfg`);
  writeFileSync(file, configuration);
  const child = spawn("haproxy", ["-db", "-f", file]);
  child.stderr.pipe(process.stderr);
  await once(child, "spawn");
  afterAll(() => child.kill("SIGKILL"));
  const origin = `http://${address}`;
  await eventually(async () => expect((await fetch(`${origin}/readyz`)).status).toBe(200));
  return { origin };
}
