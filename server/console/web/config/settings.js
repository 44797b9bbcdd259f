/** @import { Target } from "../api/permissions.js" */
/** @import { Resource } from "../api/types.js" */
/** @import { Editor } from "./fields.js" */
import { InputError } from "../text/parse.js";
import { card } from "../ui/blocks.js";
import { button } from "../ui/controls.js";
import { fill, h } from "../ui/dom.js";
import { form } from "../ui/form.js";
import { permitted } from "../ui/permitted.js";
import { region } from "../ui/region.js";
import { toast } from "../ui/toast.js";

/**
 * The settings tab of a basin or a stream. It never changes a later one of the same name, if the token can list them.
 * @template Config
 * @param {Target} target
 * @param {AbortSignal} signal
 * @param {object} options
 * @param {(signal: AbortSignal) => Promise<{ info: Resource | undefined, config: Config | null }>} options.describe
 * @param {(signal: AbortSignal) => Promise<Config>} options.load
 * @param {(changes: object) => Promise<Config>} options.save
 * @param {(config: Config) => Editor} options.edit
 * @param {[action: string, effect: string, open: (check: () => Promise<void>) => void]} options.remove
 */
export function settings(target, signal, { describe, load, save, edit, remove: [action, effect, open] }) {
  const noun = target.stream === undefined ? "basin" : "stream";

  /** @param {Config} config @param {() => Promise<void>} check */
  function configForm(config, check) {
    let editor = edit(config);
    const fields = h("div", { class: "stack" }, editor.content);
    const submit = async () => {
      const changes = editor.changes();
      if (!changes) return toast("Nothing has changed.");
      editor = edit(await save(changes));
      fill(fields, editor.content);
      toast("Configuration saved.");
    };
    const element = form({ action: "Save changes", check, submit }, fields);
    permitted(target, `reconfigure-${noun}`, /** @type {HTMLElement} */ (element.lastElementChild));
    return element;
  }

  return region(signal, async (loading) => {
    const { info, config } = await describe(loading);
    const check = async () => {
      // A confirmed action goes ahead even if the user leaves the page.
      const now = info && (await describe(new AbortController().signal)).info;
      if (now && now.created_at !== info.created_at) {
        throw new InputError(`${info.name} was deleted and created again. Reload the page to work on the new one.`);
      }
    };
    // If the token may not see the configuration, `load` reports the missing permission.
    const configuration = region(signal, async (inner) => configForm(config ?? (await load(inner)), check));
    const remove = button(action, () => open(check), { kind: "risky" });
    const deletion = card("Delete", h("div", { class: "row spread padded" }, h("p", {}, effect), remove));
    return h(
      "div",
      { class: "stack column" },
      card("Configuration", configuration.element),
      permitted(target, `delete-${noun}`, deletion),
    );
  }).element;
}
