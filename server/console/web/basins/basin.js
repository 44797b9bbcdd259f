/** @import { View } from "../app/location.js" */
import { basinConfig, configureBasin, deleteBasin } from "../api/resources.js";
import { go, href } from "../app/location.js";
import { basinEditor } from "../config/fields.js";
import { settings } from "../config/settings.js";
import { createStreamDialog, streamList } from "../streams/list.js";
import { InputError } from "../text/parse.js";
import { named, page, tabs } from "../ui/blocks.js";
import { button, field, input } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { toast } from "../ui/toast.js";
import { basinUsage } from "../usage/pages.js";

/** @param {string} basin */
function deleteDialog(basin) {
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
    { action: "Delete basin", danger: true, submit, done },
    h("p", {}, "This deletes ", named(basin), " with all its streams and records. It cannot be undone."),
    field("Type the basin's name to confirm", typed),
  );
}

/** @param {string} basin @param {string | undefined} tab @param {View} view */
function content(basin, tab, view) {
  if (!tab) return streamList(basin, view);
  if (tab === "usage") return basinUsage(basin, view);
  return settings(view.signal, {
    load: (signal) => basinConfig(basin, signal),
    save: (changes) => configureBasin(basin, changes),
    edit: basinEditor,
    remove: ["Delete basin", "Permanently delete this basin and all its streams.", () => deleteDialog(basin)],
  });
}

/** @param {string} basin @param {string | undefined} tab @param {View} view */
export function basinPage(basin, tab, view) {
  const actions = !tab && button("New stream", () => createStreamDialog(basin), { kind: "primary", icon: "plus" });
  return page(
    { title: basin, trail: [["Basins", href("basins")]], actions },
    tabs(href("basins", basin), "Streams", tab),
    content(basin, tab, view),
  );
}
