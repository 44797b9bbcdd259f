/** @import { Resource, StreamSummary } from "../api/types.js" */
/** @import { Column } from "../ui/blocks.js" */
/** @import { View } from "../app/location.js" */
import { nullIfDenied } from "../api/errors.js";
import { basinConfig, createStream, listStreams } from "../api/resources.js";
import { go, streamHref } from "../app/location.js";
import { resourceColumns } from "../basins/columns.js";
import { firstCommands } from "../basins/first-commands.js";
import { streamEditor } from "../config/fields.js";
import { byteSize, count, localTime } from "../text/format.js";
import { empty } from "../ui/blocks.js";
import { checkbox, disclosure, field, input } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { listing } from "../ui/listing.js";
import { prefixWarning } from "../ui/prefix-warning.js";
import { region } from "../ui/region.js";
import { latestStreams, MAX_SORTED } from "./latest.js";

/** @param {string} basin */
export function createStreamDialog(basin) {
  const name = input({ required: true });
  const editor = streamEditor({});
  const watch = checkbox("Create a watch, which reports changes to other streams");
  const prefix = input();
  const prefixField = field(
    "Watched prefix",
    prefix,
    "Leave it empty for all streams. Anyone who can read the watch sees their names and tails.",
  );
  const queue = checkbox("Create a queue, which hands the records of other streams to workers");
  const [queued, suffix, attempts] = [input(), input(), input({ type: "number", min: 1, value: 20 })];
  const queueFields = [
    field("Queued prefix", queued, "Leave it empty for all streams. Only new records are delivered."),
    field("Queued suffix", suffix, "Optional. Only names that also end with it are delivered, as in .chat."),
    field("Max attempts", attempts, "A stream is parked after this many failures without progress."),
  ];
  for (const control of [prefix, queued]) {
    const warning = h("div", { class: "slot" });
    control.after(warning);
    control.addEventListener("input", () => fill(warning, prefixWarning(control.value, basin)));
  }
  const showFields = () => {
    prefixField.hidden = !watch.box.checked;
    for (const each of queueFields) each.hidden = !queue.box.checked;
    attempts.disabled = !queue.box.checked;
    editor.setWatch(watch.box.checked || queue.box.checked);
  };
  showFields();
  for (const { box } of [watch, queue]) {
    box.addEventListener("change", () => {
      (box === watch.box ? queue : watch).box.checked = false;
      showFields();
    });
  }
  const submit = async () => {
    const ref = { basin, stream: name.value };
    await createStream(ref, editor.changes() ?? {}, {
      ...(watch.box.checked && { watch: { prefix: prefix.value } }),
      ...(queue.box.checked && {
        queue: { prefix: queued.value, suffix: suffix.value || undefined, max_attempts: Number(attempts.value) },
      }),
    });
    return streamHref(ref);
  };
  formDialog(
    "New stream",
    { action: "Create stream", submit, done: go },
    field("Name", name, "Up to 512 bytes. A shared prefix, as in orders/eu, groups streams for search and tokens."),
    watch.element,
    prefixField,
    queue.element,
    queueFields,
    disclosure("Override the basin's defaults", editor.content),
  );
}

/**
 * @param {string} label
 * @param {string} needs
 * @param {(summary: StreamSummary) => string | false} value
 * @returns {Column<Resource>}
 */
function summaryColumn(label, needs, value) {
  const title = `The stream is unavailable right now, or the token needs ${needs}.`;
  return [
    label,
    ({ summary }) => (summary && value(summary)) || h("span", { class: "muted", title }, "Unknown"),
    "number",
  ];
}

/** @param {string} basin @param {View} view */
export function streamList(basin, view) {
  const link = (/** @type {string} */ stream) => streamHref({ basin, stream });
  const none = async (/** @type {AbortSignal} */ signal) => {
    const encrypted = Boolean((await basinConfig(basin, signal).catch(nullIfDenied))?.stream_cipher);
    return empty("No streams yet", "Choose New stream, or start from a terminal.", firstCommands({ basin, encrypted }));
  };
  return listing(view, {
    noun: "stream",
    basin,
    list: (query, signal) => listStreams(basin, { ...query, summary: "true" }, signal),
    latest: { max: MAX_SORTED, list: (prefix, signal) => latestStreams(basin, prefix, signal) },
    name: (stream) => stream.name,
    columns: resourceColumns(
      "stream",
      link,
      summaryColumn("Records", "check-tail", ({ records }) => count(records)),
      summaryColumn("Size", "check-tail and stream-metrics", ({ bytes }) => bytes !== null && byteSize(bytes)),
      summaryColumn("Last write", "check-tail", ({ tail }) =>
        tail.seq_num === "0" ? "Never" : localTime(BigInt(tail.timestamp)).replace(/\.\d+$/, ""),
      ),
    ),
    none: () => region(view.signal, none).element,
    byName: ["Open", (name) => go(link(name))],
  }).element;
}
