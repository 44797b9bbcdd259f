/** @import { StreamRef } from "../api/types.js" */
import { endpoint } from "../api/http.js";
import { createReadLink } from "../api/resources.js";
import { keyOf } from "../api/session.js";
import { localMinute } from "../text/format.js";
import { parseDuration } from "../text/parse.js";
import { quote } from "../text/shell.js";
import { named } from "../ui/blocks.js";
import { field, input } from "../ui/controls.js";
import { snippet } from "../ui/copy.js";
import { formDialog, resultDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";

/** @param {StreamRef} ref @param {{ path: string, expires_at: string }} link */
function showLink(ref, link) {
  // The node's own idea of its URL lacks the prefix and scheme of a proxy in front.
  const url = `${endpoint()}${link.path}&seq_num=0`;
  const key = keyOf(ref) ? ' -H "s2-encryption-key: $S2_ENCRYPTION_KEY"' : "";
  resultDialog(
    "Read link",
    h(
      "p",
      {},
      `Valid until ${localMinute(link.expires_at)}. `,
      key
        ? "Readers also need the encryption key."
        : "It works in a plain EventSource, unless the stream is encrypted.",
    ),
    snippet("URL", url),
    snippet("Follow with curl", `curl -N -H 'accept: text/event-stream'${key} \\\n  ${quote(url)}`),
  );
}

/** @param {StreamRef} ref */
export function readLinkDialog(ref) {
  const lifetime = input({ value: "1h", required: true });
  const submit = () => createReadLink(ref, parseDuration(lifetime.value, "The lifetime"));
  formDialog(
    "Create a read link",
    { action: "Create link", submit, done: (link) => showLink(ref, link) },
    h("p", {}, "Anyone with the link can read ", named(ref.stream), " without a token."),
    field("Valid for", lifetime, "Such as 15m, 1h or 7d. It ends earlier if your token expires or is revoked."),
  );
}
