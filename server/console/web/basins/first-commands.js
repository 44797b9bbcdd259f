import { endpoint } from "../api/http.js";
import { token } from "../api/session.js";
import { quote } from "../text/shell.js";
import { snippet } from "../ui/copy.js";
import { h } from "../ui/dom.js";

/** A `millrace` command for this node. @param {string} verb @param {string} name */
export const dataCommand = (verb, name) => `millrace ${verb} ${quote(name)} --url ${quote(endpoint())}`;

/** Commands take secrets only from the environment. @param {boolean} [encrypted] */
export function secretHints(encrypted) {
  return [
    token() && h("small", {}, "First set ", h("code", {}, "S2_ACCESS_TOKEN"), " to your token."),
    encrypted &&
      h("small", {}, "Set ", h("code", {}, "S2_ENCRYPTION_KEY"), " to the stream's key: 32 bytes in base64."),
  ];
}

/**
 * Commands that create whichever of the basin and the stream is not given, then append and read.
 * @param {{ basin?: string, stream?: string, encrypted?: boolean, json?: boolean }} existing
 */
export function firstCommands({ basin, stream, encrypted, json }) {
  const name = `${basin ?? "my-basin"}/${stream ?? "greetings"}`;
  return h(
    "div",
    { class: "stack commands" },
    secretHints(encrypted),
    !basin && snippet("Create a basin", dataCommand("create", "my-basin")),
    !stream && snippet("Create a stream", dataCommand("create", name)),
    snippet("Append a record", `echo ${json ? quote('"hello"') : "hello"} | ${dataCommand("append", name)}`),
    snippet("Read it", dataCommand("read", name)),
  );
}
