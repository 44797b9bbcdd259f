/** @import { StreamRef } from "../api/types.js" */
import { nullIfDenied } from "../api/errors.js";
import { append } from "../api/records.js";
import { streamConfig } from "../api/resources.js";
import { toBase64 } from "../text/bytes.js";
import { parseU64 } from "../text/parse.js";
import { named } from "../ui/blocks.js";
import { field, input } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";

/**
 * `check` fails unless the stream is still the one on the page.
 * @typedef {{ check: () => Promise<void>, done: (message: string) => void }} WriteHooks
 */

/** @param {StreamRef} ref @param {"trim" | "fence" | "close"} name @param {Uint8Array | string} body */
async function command(ref, name, body) {
  const config = await streamConfig(ref).catch(nullIfDenied);
  // Where a timestamp is required, 0 is raised to the last one and so leaves the writers' clock alone.
  const timestamp = config?.timestamping?.mode === "client-require" ? 0n : undefined;
  return append(
    ref,
    { records: [{ headers: [["", toBase64(name)]], body: toBase64(body), timestamp }] },
    `append, ${name === "close" ? "fence" : name}`,
  );
}

/** @param {StreamRef} ref @param {WriteHooks} hooks */
export function trimDialog(ref, { check, done }) {
  const point = input({ required: true, inputmode: "numeric" });
  const submit = async () => {
    const seq = parseU64(point.value, "The sequence number");
    const body = new Uint8Array(8);
    new DataView(body.buffer).setBigUint64(0, seq);
    const at = await command(ref, "trim", body);
    return seq > at ? "Trimmed all records." : `Trimmed the records before ${seq}.`;
  };
  formDialog(
    "Trim this stream?",
    { action: "Trim records", danger: true, check, submit, done },
    h("p", {}, "This deletes the oldest records of ", named(ref.stream), ". It cannot be undone."),
    field(
      "Delete records before sequence number",
      point,
      "The record with this number is kept. A number beyond the end deletes all records.",
    ),
  );
}

/** @param {StreamRef} ref @param {WriteHooks} hooks */
export function fenceDialog(ref, { check, done }) {
  const fence = input();
  const submit = async () => {
    await command(ref, "fence", fence.value);
    return fence.value ? "Fencing token set." : "Fencing token cleared.";
  };
  formDialog(
    "Fence this stream?",
    { action: "Set fencing token", danger: true, check, submit, done },
    h(
      "p",
      {},
      "Appends to ",
      named(ref.stream),
      " with any other fencing token will fail. Appends without one still succeed.",
    ),
    field("New fencing token", fence, "Up to 36 bytes. Leave it empty to clear the token."),
  );
}

/** @param {StreamRef} ref @param {WriteHooks} hooks */
export function closeDialog(ref, { check, done }) {
  formDialog(
    "Close this stream?",
    {
      action: "Close stream",
      danger: true,
      check,
      submit: () => command(ref, "close", ""),
      done: () => done("Stream closed."),
    },
    h(
      "p",
      {},
      "Appends to ",
      named(ref.stream),
      " will fail, and its readers will stop at the end. It cannot be reopened.",
    ),
  );
}
