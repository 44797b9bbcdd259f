/** @import { AppendInput, StreamRef } from "../api/types.js" */
/** @import { WriteHooks } from "./commands.js" */
import { ApiError } from "../api/errors.js";
import { append, read, tailOf } from "../api/records.js";
import { keyOf } from "../api/session.js";
import { streamHref } from "../app/location.js";
import { toBase64 } from "../text/bytes.js";
import { isJson } from "../text/json-layout.js";
import { InputError, parseBase64, parseHex, parseU64 } from "../text/parse.js";
import { row } from "../ui/blocks.js";
import { button, disclosure, field, input, segmented } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { toast } from "../ui/toast.js";

const CHECK_MS = 15_000;

/** @param {string} text @param {string} encoding */
function encodeBody(text, encoding) {
  if (encoding === "hex") return toBase64(parseHex(text, "The body"));
  if (encoding === "base64") return toBase64(parseBase64(text, "The body"));
  if (encoding === "json" && !isJson(text)) throw new InputError("The body is not valid JSON.");
  return toBase64(text);
}

function headerEditor() {
  /** @type {Set<{ name: HTMLInputElement, value: HTMLInputElement }>} */
  const pairs = new Set();
  const lines = h("div", { class: "field slot" });
  const addLine = () => {
    const pair = {
      // An empty name would make this a command, without its confirmation.
      name: input({ "aria-label": "Header name", placeholder: "Name", required: true }),
      value: input({ "aria-label": "Header value", placeholder: "Value" }),
    };
    const remove = () => {
      pairs.delete(pair);
      line.remove();
      add.focus();
    };
    const line = h(
      "div",
      { class: "inline" },
      pair.name,
      pair.value,
      button("", remove, { kind: "quiet", icon: "close", label: "Remove header" }),
    );
    pairs.add(pair);
    lines.append(line);
    pair.name.focus();
  };
  const add = button("Add header", addLine, { icon: "plus" });
  /** @returns {[string, string][]} */
  const read = () => [...pairs].map(({ name, value }) => [toBase64(name.value), toBase64(value.value)]);
  return { lines, add, read };
}

/** @param {string} stream */
function newDraft(stream) {
  let encoding = "text";
  const body = h("textarea", { class: "input", rows: 7, spellcheck: "false", autocapitalize: "off" });
  const encodings = segmented(
    "Encoding",
    { text: "Text", json: "JSON", hex: "Hex", base64: "Base64" },
    encoding,
    (value) => {
      encoding = value;
    },
  );
  const headers = headerEditor();
  const [match, fence, time] = [input({ inputmode: "numeric" }), input(), input({ inputmode: "numeric" })];
  const options = h(
    "div",
    { class: "fields" },
    field("Expected sequence number", match, "Makes it safe to send again."),
    field("Fencing token", fence, "Append only if it is the stream's."),
    field("Timestamp", time, "Milliseconds since 1970."),
  );
  /** @returns {AppendInput} */
  const read = () => ({
    records: [
      {
        body: encodeBody(body.value, encoding),
        headers: headers.read(),
        timestamp: time.value ? parseU64(time.value, "The timestamp") : undefined,
      },
    ],
    match_seq_num: match.value ? parseU64(match.value, "The sequence number") : undefined,
    fencing_token: fence.value || undefined,
  });
  const content = [
    field("Body", body),
    row(encodings, headers.add),
    headers.lines,
    disclosure("Conditions and timestamp", options),
  ];
  return { stream, content, read, attempts: { inDoubt: false } };
}

/**
 * A browser resends a request by itself when a reused connection breaks before the response, and no script can prevent
 * that. So this looks for a copy afterwards, if the token may read. The check never fails the append.
 * @param {StreamRef} ref
 * @param {AppendInput} batch
 */
async function appendWatched(ref, batch) {
  const before = await tailOf(ref, AbortSignal.timeout(CHECK_MS)).catch(() => null);
  const [sent] = batch.records;
  /** @param {bigint} end @param {string} what */
  const warnOfCopy = async (end, what) => {
    if (before === null || before >= end) return;
    const query = { seq_num: before, count: end - before };
    const between = await read(ref, query, AbortSignal.timeout(CHECK_MS)).catch(() => null);
    const copy = between?.records.find(
      (other) => other.seq < end && other.body === sent?.body && String(other.headers) === String(sent.headers),
    );
    const cause = "The browser may have sent it twice after a broken connection.";
    if (copy) toast(`Record ${copy.seq} is identical to ${what}. ${cause}`, true);
  };
  const seq = await append(ref, batch).catch(async (error) => {
    const isRefused = error instanceof ApiError && !error.maybeApplied;
    if (isRefused && before !== null) await warnOfCopy(before + 1000n, "the refused one");
    throw error;
  });
  await warnOfCopy(seq, `record ${seq}`);
  return seq;
}

/** @type {ReturnType<typeof newDraft> | null} Outlives the dialog, so that a look at the stream or a sign-in loses nothing. */
let unsent = null;

/** @param {StreamRef} ref @param {WriteHooks} hooks */
export function appendDialog(ref, { check, done }) {
  const draft = unsent?.stream === streamHref(ref) ? unsent : newDraft(streamHref(ref));
  unsent = draft;
  const submit = async () => {
    const seq = await appendWatched(ref, draft.read());
    if (unsent === draft) unsent = null;
    return `Appended record ${seq}.`;
  };
  const warning =
    keyOf(ref) &&
    h("small", {}, "The key you entered is sent with the record. An older stream cannot detect a wrong key.");
  formDialog(
    "Append a record",
    { action: "Append", check, submit, done, attempts: draft.attempts },
    draft.content,
    warning,
  );
}
