/** @import { View } from "../app/location.js" */
import { describeBasin, isImporting, UNUSABLE } from "../api/describe.js";
import { hasCode } from "../api/errors.js";
import { basinConfig, configureBasin, deleteBasin } from "../api/resources.js";
import { go, href } from "../app/location.js";
import { basinEditor } from "../config/fields.js";
import { settings } from "../config/settings.js";
import { createStreamDialog, streamList } from "../streams/list.js";
import { InputError } from "../text/parse.js";
import { named, page, tabs } from "../ui/blocks.js";
import { button, field, input } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { failure, notice } from "../ui/notice.js";
import { permitted } from "../ui/permitted.js";
import { toast } from "../ui/toast.js";
import { basinUsage } from "../usage/pages.js";

/** @param {string} basin @param {() => Promise<void>} check */
function deleteDialog(basin, check) {
  const typed = input({ required: true });
  const submit = () => {
    if (typed.value.trim() !== basin) throw new InputError("The name does not match.");
    return deleteBasin(basin);
  };
  const done = () => {
    toast(["Deleting ", named(basin), "."]);
    go(href("basins"));
  };
  formDialog(
    "Delete this basin?",
    { action: "Delete basin", danger: true, check, submit, done },
    h("p", {}, "This deletes ", named(basin), " with all its streams and records. It cannot be undone."),
    field("Type the basin's name to confirm", typed),
  );
}

/** @param {string} basin @param {string | undefined} tab @param {View} view */
function content(basin, tab, view) {
  if (!tab) return streamList(basin, view);
  if (tab === "usage") return basinUsage(basin, view);
  return settings({ basin }, view.signal, {
    describe: (signal) => describeBasin(basin, signal),
    load: (signal) => basinConfig(basin, signal),
    save: (changes) => configureBasin(basin, changes),
    edit: basinEditor,
    remove: [
      "Delete basin",
      "Permanently delete this basin and all its streams.",
      (check) => deleteDialog(basin, check),
    ],
  });
}

/** New stream, and a notice that replaces it if the basin accepts none. @param {string} basin @param {AbortSignal} signal */
function creation(basin, signal) {
  const action = button("New stream", () => createStreamDialog(basin), { kind: "primary", icon: "plus" });
  const reason = h("div", { class: "slot" });
  Promise.all([isImporting(basin, signal), describeBasin(basin, signal)]).then(
    ([importing]) => {
      action.hidden = importing;
      fill(
        reason,
        importing && notice("info", "The basin is being imported", "Only millrace copy can create streams."),
      );
    },
    (error) => {
      action.hidden = hasCode(error, ...UNUSABLE);
      // The list reports any other failure.
      if (hasCode(error, "basin_deletion_pending")) fill(reason, failure(error));
    },
  );
  return { action: permitted({ basin }, "create-stream", action), reason };
}

/** @param {string} basin @param {string | undefined} tab @param {View} view */
export function basinPage(basin, tab, view) {
  const { action, reason } = tab ? {} : creation(basin, view.signal);
  return page(
    { title: basin, trail: [["Basins", href("basins")]], actions: action },
    tabs(href("basins", basin), "Streams", tab),
    reason,
    content(basin, tab, view),
  );
}
