/** @import { StreamRef } from "../api/types.js" */
import { keyOf, setKey } from "../api/session.js";
import { toBase64 } from "../text/bytes.js";
import { InputError, parseBase64 } from "../text/parse.js";
import { muted, row } from "../ui/blocks.js";
import { button, input } from "../ui/controls.js";
import { h } from "../ui/dom.js";
import { inlineForm } from "../ui/form.js";
import { icon } from "../ui/icons.js";

/**
 * Takes or forgets the key of an encrypted stream.
 * @param {StreamRef} ref
 * @param {() => void} changed
 * @param {(error: unknown) => void} failed
 */
export function keyBar(ref, changed, failed) {
  const key = input({
    type: "password",
    "aria-label": "Encryption key",
    placeholder: "Encryption key in base64",
    required: true,
  });
  const use = (/** @type {string | null} */ value) => {
    setKey(ref, value);
    changed();
  };
  const submit = () => {
    try {
      const bytes = parseBase64(key.value, "The key");
      if (bytes.length !== 32) throw new InputError(`A key has 32 bytes, but this one has ${bytes.length}.`);
      use(toBase64(bytes));
    } catch (error) {
      failed(error);
    }
  };
  const control = keyOf(ref)
    ? button("Forget key", () => use(null))
    : inlineForm(submit, key, h("button", { class: "button" }, "Use key"));
  return h(
    "div",
    { class: "toolbar" },
    row(icon("lock"), muted("For encrypted streams. The key stays in memory until you reload.")),
    control,
  );
}
