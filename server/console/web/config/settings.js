/** @import { Editor } from "./fields.js" */
import { card } from "../ui/blocks.js";
import { button } from "../ui/controls.js";
import { fill, h } from "../ui/dom.js";
import { form } from "../ui/form.js";
import { region } from "../ui/region.js";
import { toast } from "../ui/toast.js";

/**
 * The settings tab of a basin or a stream.
 * @template Config
 * @param {AbortSignal} signal
 * @param {object} options
 * @param {(signal: AbortSignal) => Promise<Config>} options.load
 * @param {(changes: object) => Promise<Config>} options.save
 * @param {(config: Config) => Editor} options.edit
 * @param {[action: string, effect: string, open: () => void]} options.remove
 */
export function settings(signal, { load, save, edit, remove: [action, effect, open] }) {
  const configuration = region(signal, async (loading) => {
    let editor = edit(await load(loading));
    const fields = h("div", { class: "stack" }, editor.content);
    const submit = async () => {
      const changes = editor.changes();
      if (!changes) return toast("Nothing has changed.");
      editor = edit(await save(changes));
      fill(fields, editor.content);
      toast("Configuration saved.");
    };
    return form({ action: "Save changes", submit }, fields);
  });
  return h(
    "div",
    { class: "stack column" },
    card("Configuration", configuration.element),
    card(
      "Delete",
      h("div", { class: "row spread padded" }, h("p", {}, effect), button(action, open, { kind: "risky" })),
    ),
  );
}
