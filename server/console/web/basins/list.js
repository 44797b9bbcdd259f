/** @import { View } from "../app/location.js" */
import { nullIfDenied } from "../api/errors.js";
import { createBasin, defaultLocation, listBasins, listLocations } from "../api/resources.js";
import { go, href } from "../app/location.js";
import { basinEditor, parseRetention, retentionField } from "../config/fields.js";
import { empty, muted, named, page } from "../ui/blocks.js";
import { button, field, input, select } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { listing } from "../ui/listing.js";
import { permitted } from "../ui/permitted.js";
import { toast } from "../ui/toast.js";
import { resourceColumns } from "./columns.js";
import { firstCommands } from "./first-commands.js";

/** @param {string} name */
const link = (name) => href("basins", name.trim());

/** Null unless the token can list several locations. @param {AbortSignal} signal */
async function locationField(signal) {
  const all = await listLocations(signal).catch(nullIfDenied);
  if (!all || all.length < 2) return null;
  const preset = await defaultLocation(signal).catch(nullIfDenied);
  const names = Object.fromEntries(all.map(({ name }) => [name, name]));
  const choice = preset ? select(names, preset.name) : select({ "": "Default", ...names }, "");
  return field("Location", choice, "It cannot be changed later.");
}

/** @param {AbortSignal} signal */
function createDialog(signal) {
  const name = input({ required: true });
  const retention = input({ value: "forever", required: true });
  const editor = basinEditor({}, true);
  const where = h("div", { class: "slot" });
  void locationField(signal)
    .catch(() => muted("Locations cannot be listed now, so the default location applies."))
    .then((content) => fill(where, content));
  const chosen = () => where.querySelector("select")?.value || undefined;
  const submit = async () => {
    const [basin, kept, config] = [name.value.trim(), retention.value.trim(), editor.changes()];
    // Without a retention, the API would keep records for seven days.
    const defaults = { ...config?.default_stream_config, retention_policy: parseRetention(kept) };
    await createBasin(basin, { ...config, default_stream_config: defaults }, chosen());
    toast(["Created ", named(basin), `. Its streams keep records ${kept === "forever" ? kept : `for ${kept}`}.`]);
    return link(basin);
  };
  formDialog(
    "New basin",
    { action: "Create basin", submit, done: go },
    field("Name", name, "8 to 48 lowercase letters, digits and hyphens."),
    where,
    retentionField(retention),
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
    byNameInOutage: "A basin can be available even when the list is not.",
  });
  const create = button("New basin", () => createDialog(view.signal), { kind: "primary", icon: "plus" });
  const actions = permitted({}, "create-basin", create);
  return page({ title: "Basins", about: "A basin is a namespace for streams.", actions }, basins.element);
}
