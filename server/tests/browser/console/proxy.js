import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { extname, join } from "node:path";
import { CONSOLE_CSP } from "../support/console-dir.js";

const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

/** Runs `use` with a reverse proxy that serves the cell below /prefix. It breaks the connection of responses that `lose` picks. */
export async function withProxy(cell, use, lose = () => false) {
  const proxy = createServer((incoming, outgoing) => {
    const { url, method, headers } = incoming;
    if (!url.startsWith("/prefix/")) return outgoing.writeHead(404).end();
    if (process.env.MILLRACE_CONSOLE_DIR && url.startsWith("/prefix/console/")) {
      const file = join(process.env.MILLRACE_CONSOLE_DIR, url.slice("/prefix/console/".length) || "index.html");
      return outgoing
        .writeHead(200, { "content-type": TYPES[extname(file)], "content-security-policy": CONSOLE_CSP })
        .end(readFileSync(file));
    }
    const upstream = request(cell.url + url.slice("/prefix".length), { method, headers }, (response) => {
      if (lose(incoming)) return response.resume().on("end", () => outgoing.destroy());
      response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    });
    incoming.pipe(upstream).on("error", () => outgoing.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  try {
    await use({ url: `http://127.0.0.1:${proxy.address().port}/prefix`, rootToken: cell.rootToken });
  } finally {
    proxy.close().closeAllConnections();
  }
}
