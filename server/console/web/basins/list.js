/** @import { View } from "../app/location.js" */
import { createBasin, listBasins } from "../api/resources.js";
import { go, href } from "../app/location.js";
import { basinEditor } from "../config/fields.js";
import { empty, muted, page } from "../ui/blocks.js";
import { button, field, input } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { listing } from "../ui/listing.js";
import { resourceColumns } from "./columns.js";
import { firstCommands } from "./first-commands.js";

/** @param {string} name */
const link = (name) => href("basins", name.trim());

function createDialog() {
  const name = input({ required: true });
  const editor = basinEditor({}, false);
  const submit = () => createBasin(name.value.trim(), editor.changes() ?? {});
  formDialog(
    "New basin",
    { action: "Create basin", submit, done: () => go(link(name.value)) },
    field("Name", name, "8 to 48 lowercase letters, digits and hyphens."),
    editor.content,
  );
}

/** @param {View} view */
export function basinsPage(view) {
  const basins = listing(view, {
    noun: "basin",
    list: listBasins,
    name: (basin) => basin.name,
    columns: resourceColumns("basins", link, ["Location", (basin) => muted(basin.location), "optional"]),
    none: () => empty("No basins yet", "Choose New basin, or start from a terminal.", firstCommands({})),
    byName: ["Open", (name) => go(link(name))],
  });
  const actions = button("New basin", createDialog, { kind: "primary", icon: "plus" });
  return page({ title: "Basins", about: "A basin is a namespace for streams.", actions }, basins.element);
}
