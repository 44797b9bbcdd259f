import { endpoint } from "../api/http.js";
import { token } from "../api/session.js";
import { quote } from "../text/shell.js";
import { snippet } from "../ui/copy.js";
import { h } from "../ui/dom.js";

/**
 * Commands that create whichever of the basin and the stream is not given, then append and read. They name secrets
 * only by environment variable.
 * @param {{ basin?: string, stream?: string, encrypted?: boolean }} existing
 */
export function firstCommands({ basin, stream, encrypted }) {
  const authorization = token() && '-H "authorization: Bearer $S2_ACCESS_TOKEN"';
  const key = encrypted && '-H "s2-encryption-key: $S2_ENCRYPTION_KEY"';
  const inBasin = `-H ${quote(`s2-basin: ${basin ?? "my-basin"}`)}`;
  const path = `streams/${encodeURIComponent(stream ?? "greetings")}`;
  /** @type {(route: string, flags: string, ...lines: (string | false | undefined)[]) => string} */
  const curl = (route, flags, ...lines) =>
    [`curl ${quote(`${endpoint()}/v1/${route}`)} ${flags}`, authorization, ...lines].filter(Boolean).join(" \\\n  ");
  const record = `-H 'content-type: application/json' -d '{"records": [{"body": "hello"}]}'`;
  return h(
    "div",
    { class: "stack commands" },
    authorization && h("small", {}, "First set ", h("code", {}, "S2_ACCESS_TOKEN"), " to your token."),
    key && h("small", {}, "Set ", h("code", {}, "S2_ENCRYPTION_KEY"), " to the stream's key: 32 bytes in base64."),
    !basin && snippet("Create a basin", curl("basins/my-basin", "-X PUT")),
    !stream && snippet("Create a stream", curl(path, `-X PUT ${inBasin}`)),
    snippet("Append a record", curl(`${path}/records`, inBasin, key, record)),
    snippet("Read it", curl(`${path}/records?seq_num=0`, inBasin, key)),
  );
}
