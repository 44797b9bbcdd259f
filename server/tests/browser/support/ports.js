import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";

/** @type {Set<number>} */
const used = new Set();

/** A free loopback address. Its port is below the ephemeral range, so no connection takes it while a node is down. */
export async function freeAddress() {
  for (;;) {
    const port = randomInt(12_000, 32_000);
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
