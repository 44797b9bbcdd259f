import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";

/** @type {Set<number>} */
const used = new Set();

/** A free loopback address. Its port is below the ephemeral range, so no connection takes it while a node is down. */
export async function freeAddress() {
  for (;;) {
    // Playwright's two workers never pick the same one.
    const port = 2 * randomInt(6_000, 16_000) + Number(process.env.TEST_PARALLEL_INDEX ?? 0);
    if (used.has(port)) continue;
    used.add(port);
    const server = createServer().listen(port, "127.0.0.1");
    try {
      await once(server, "listening");
      await once(server.close(), "close");
      return `127.0.0.1:${port}`;
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code !== "EADDRINUSE") throw error;
    }
  }
}
