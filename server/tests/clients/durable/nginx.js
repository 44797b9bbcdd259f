// A private nginx in front of nodes. dev/scripts/clients.sh provides its certificate and the files in deploy/.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeEach, expect } from "vitest";
import { freeAddress } from "../../browser/support/ports.js";
import { eventually } from "./support.js";

export const WORK = join(import.meta.dirname, "../..");

/** @param {string} directives */
const bare = (directives) => `server {
  listen 443 ssl http2;
  ssl_certificate millrace.pem;
  ssl_certificate_key millrace.key;
  location / { proxy_pass http://127.0.0.1:8080; ${directives} }
}`;

const SERVERS = {
  // HTTP/1.0 to the node, with requests and responses buffered.
  default: bare(""),
  caching: bare("proxy_cache pages;"),
  compressing: bare("gzip_types text/plain text/event-stream application/json application/octet-stream;"),
  documented: readFileSync(join(WORK, "millrace.conf"), "utf8"),
};

/**
 * A shipped configuration with these nodes in place of a.example, b.example and c.example.
 * @param {string} text
 * @param {string[]} nodes Their origins.
 */
export const withNodes = (text, nodes) =>
  text.replace(/^(.*)([abc])\.example:8080(.*\n)/gm, (_, before, letter, after) => {
    const node = nodes["abc".indexOf(letter)];
    return node ? before + new URL(node).host + after : "";
  });

/**
 * Starts nginx for one file or suite. `origin` serves HTTP/1.1, and `secureOrigin` also HTTP/2.
 * @param {string | string[]} nodes A node's origin, or several for a plain `upstream`.
 * @param {keyof typeof SERVERS} configuration
 * @param {string} parameters For each `server` of the `upstream`.
 */
export async function startNginx(nodes, configuration, parameters = "") {
  const servers = Array.isArray(nodes) && nodes.map((node) => `server ${new URL(node).host} ${parameters};`).join(" ");
  const upstream = servers ? "http://nodes" : nodes;
  const [directory, plain, secure] = [mkdtempSync(join(WORK, "nginx.")), await freeAddress(), await freeAddress()];
  const server = withNodes(SERVERS[configuration], [nodes].flat())
    .replace("listen 443", `listen ${plain}; listen ${secure}`)
    .replace("/var/lib/nginx", directory)
    .replace("http://127.0.0.1:8080", upstream);
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((use) => `${use}_temp_path ${use};`);
  // One process, so that a signal pauses all of it. The first line of `http` is from Debian's nginx.conf.
  writeFileSync(
    `${directory}.conf`,
    `daemon off; master_process off; user root; pid pid; error_log errors; events {}
    http {
      sendfile on; tcp_nopush on; gzip on;
      access_log off; proxy_cache_path cache keys_zone=pages:1m; ${temporary.join(" ")}
      # A fixed number of round trips, for cuts.test.js.
      proxy_ssl_protocols TLSv1.2; proxy_ssl_session_reuse off;
      add_header X-Cache $upstream_cache_status;
      ${servers ? `upstream nodes { ${servers} }` : ""}
      ${server}
    }`,
  );
  const child = spawn("nginx", ["-p", directory, "-c", `${directory}.conf`, "-e", "stderr"]);
  child.stderr.pipe(process.stderr);
  await once(child, "spawn");
  afterAll(() => child.kill("SIGKILL"));
  beforeEach(({ onTestFailed }) => {
    onTestFailed(() => console.error(readFileSync(join(directory, "errors"), "utf8").slice(-1000)));
  });
  const origin = `http://${plain}`;
  await eventually(async () => expect((await fetch(`${origin}/readyz`)).status).toBe(200));
  return { child, origin, secureOrigin: `https://${secure}`, urlOf: (name) => `${origin}/v1/stream/${name}` };
}
