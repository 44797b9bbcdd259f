import { existsSync } from "node:fs";
import { join } from "node:path";

/** The policy that nodes send with the console. */
export const CONSOLE_CSP =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/**
 * Serves /console/ from MILLRACE_CONSOLE_DIR, if that is set.
 * @param {import("@playwright/test").BrowserContext} context
 */
export async function serveConsoleDir(context) {
  const directory = process.env.MILLRACE_CONSOLE_DIR;
  if (!directory) return;
  if (!existsSync(join(directory, "index.html")))
    throw new Error(`MILLRACE_CONSOLE_DIR: no index.html in ${directory}`);
  await context.route(/^http:\/\/[^/]+\/console\//, (route) => {
    const path = join(directory, new URL(route.request().url()).pathname.slice("/console/".length) || "index.html");
    if (!existsSync(path)) return route.fulfill({ status: 404 });
    return route.fulfill({ path, headers: { "content-security-policy": CONSOLE_CSP } });
  });
}
