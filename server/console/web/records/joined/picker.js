/** @import { StreamRecord } from "../../api/types.js" */
import { fill, h } from "../../ui/dom.js";
import { ANSWER, fieldsOf, WHOLE } from "./field.js";

const MAX_OPTIONS = 50;

/** The choice of the field to join. It stays hidden for text without JSON. @param {(field: string) => void} change */
export function fieldPicker(change) {
  const choice = h("select", { class: "input", "aria-label": "Field to join" });
  const element = h("label", { class: "toolbar picker", hidden: true }, h("span", { class: "muted" }, "Field"), choice);
  choice.addEventListener("change", () => change(choice.value));
  const option = (/** @type {string} */ value, label = value) => h("option", { value }, label);

  /** @param {string[]} paths */
  function offer(paths) {
    const known = new Set(Array.from(choice.options, ({ value }) => value));
    const added = paths.filter((path) => !known.has(path)).slice(0, Math.max(MAX_OPTIONS - known.size, 0));
    choice.append(...added.map((path) => option(path)));
    if (paths.length > 0) element.hidden = false;
  }

  return {
    element,
    /** @param {string} field @param {string | null | undefined} library @param {StreamRecord[]} records */
    show(field, library, records) {
      fill(choice, option(ANSWER, library ? `Answer (${library})` : "Answer"), option(WHOLE, "None: whole records"));
      element.hidden = true;
      // The order must not depend on the choice, or arrow keys could not step through the options.
      const paths = fieldsOf(records).slice(0, MAX_OPTIONS - choice.length - 1);
      offer(field === WHOLE ? paths : [...new Set([...paths, field])]);
      choice.value = field;
    },
    /** Adds the fields of live records. @param {StreamRecord[]} records */
    extend(records) {
      if (choice.length < MAX_OPTIONS) offer(fieldsOf(records));
    },
  };
}
