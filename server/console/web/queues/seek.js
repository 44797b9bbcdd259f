// The confirmations of Retry, Skip and End lease.
/** @import { Seek } from "../api/queues.js" */
/** @import { QueuedStream, StreamRef } from "../api/types.js" */
import { seekParked, seekRows } from "../api/queues.js";
import { plural } from "../text/format.js";
import { named } from "../ui/blocks.js";
import { checkbox } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { toast } from "../ui/toast.js";

/** @param {{ changed: number, unchanged: number }} result */
function report({ changed, unchanged }) {
  const summary = changed > 0 ? `Changed ${plural(changed, "stream")}.` : "Nothing was changed.";
  if (unchanged === 0) return toast(summary);
  toast(`${summary} ${plural(unchanged, "stream")} had meanwhile moved on, gone to a worker or been deleted.`, true);
}

/** @param {StreamRef} ref @param {QueuedStream} row @param {() => unknown} reload */
export function endLeaseDialog(ref, row, reload) {
  const submit = async () => report(await seekRows(ref, [row], "end lease"));
  const effect = " goes to the next worker. Its current one cannot acknowledge, but may go on until it notices.";
  const content = h("p", {}, "The job of ", named(row.stream), effect);
  formDialog("End the lease?", { action: "End lease", danger: true, submit, done: reload }, content);
}

/**
 * @param {"Retry" | "Skip"} action
 * @param {StreamRef} ref
 * @param {QueuedStream | null} row Null for all parked streams.
 * @param {() => unknown} reload
 */
export function seekDialog(action, ref, row, reload) {
  const what = row ? named(row.stream) : "each parked stream";
  const lag = row && BigInt(row.tail) - BigInt(row.next);
  const rest = checkbox(`Also skip the ${lag ? plural(lag - 1n, "record") : "records"} waiting behind it`);
  /** @returns {Seek} */
  const how = () => (action === "Retry" ? "retry" : rest.box.checked ? "skip all" : "skip one");
  const submit = async () => report(await (row ? seekRows(ref, [row], how()) : seekParked(ref, how())));
  const record = row ? `record ${row.next}` : "the next record";
  const content =
    action === "Retry"
      ? h("p", {}, "Workers will get the waiting records of ", what, " again at once.")
      : [
          h("p", {}, `Workers will not get ${record} of `, what, ". Skipped records stay stored."),
          (lag === null || lag > 1n) && rest.element,
        ];
  formDialog(`${action} records?`, { action, danger: action === "Skip", submit, done: reload }, content);
}
