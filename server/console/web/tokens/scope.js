/** @import { NameSet, Scope } from "../api/types.js" */
import { capitalize } from "../text/format.js";
import { row } from "../ui/blocks.js";
import { button, checkbox, field, input, select } from "../ui/controls.js";
import { fill, h } from "../ui/dom.js";
import { prefixWarning } from "../ui/prefix-warning.js";

const GROUPS = {
  stream: {
    read: ["read", "check-tail", "get-stream-config", "stream-metrics"],
    write: ["append", "fence", "trim"],
  },
  basin: {
    read: ["list-streams", "get-basin-config", "basin-metrics"],
    write: ["create-stream", "delete-stream", "reconfigure-stream"],
  },
  account: {
    read: ["list-basins", "list-access-tokens", "account-metrics", "list-locations", "get-default-location"],
    write: [
      "create-basin",
      "delete-basin",
      "reconfigure-basin",
      "issue-access-token",
      "revoke-access-token",
      "set-default-location",
    ],
  },
};

const READER = [...GROUPS.stream.read, "list-streams", "list-basins"];
const PRESETS = {
  Reader: READER,
  Writer: [...READER, "append", "create-stream"],
  Everything: Object.values(GROUPS).flatMap(({ read, write }) => [...read, ...write]),
  Nothing: [],
};

/** Chooses a set of names. @param {string} label @param {"all" | "none"} initial */
export function namesEditor(label, initial) {
  const kind = select({ all: "All", prefix: "Starting with", exact: "Exactly", none: "None" }, initial);
  // Required, because an empty prefix would match everything.
  const text = input({ "aria-label": `${label}: name or prefix`, required: true });
  const update = () => {
    text.disabled = kind.value === "all" || kind.value === "none";
    text.hidden = text.disabled;
    text.placeholder = kind.value === "prefix" ? "Prefix" : "Name";
  };
  kind.addEventListener("change", update);
  update();
  const element = field(label, kind);
  const warning = h("div", { class: "slot" });
  element.append(text, warning);
  /** @param {string} [basin] */
  const warn = (basin) => fill(warning, kind.value === "prefix" && prefixWarning(text.value, basin));
  /** @returns {NameSet} */
  const read = () =>
    ({ all: { prefix: "" }, prefix: { prefix: text.value }, exact: { exact: text.value } })[kind.value];
  return { element, read, warn };
}

/** @param {string} level @param {"read" | "write"} access @param {string[]} names */
function groupEditor(level, access, names) {
  const all = checkbox(h("strong", {}, `${capitalize(level)} ${access}`));
  const operations = names.map((name) => ({ name, ...checkbox(name) }));
  const chosen = () => operations.filter(({ box }) => box.checked).map(({ name }) => name);
  const choose = (/** @type {string[]} */ wanted) => {
    for (const { name, box } of operations) box.checked = wanted.includes(name);
    all.box.checked = chosen().length === names.length;
    all.box.indeterminate = !all.box.checked && chosen().length > 0;
  };
  const element = h(
    "div",
    { class: "operations" },
    all.element,
    operations.map((operation) => operation.element),
  );
  element.addEventListener("change", ({ target }) => {
    if (target === all.box) choose(all.box.checked ? names : []);
    else choose(chosen());
  });
  return { element, level, access, choose, chosen, whole: () => all.box.checked };
}

/** Chooses operations, singly or by group. */
export function operationsEditor() {
  const groups = /** @type {const} */ (["read", "write"]).flatMap((access) =>
    Object.entries(GROUPS).map(([level, names]) => groupEditor(level, access, names[access])),
  );
  const choose = (/** @type {string[]} */ names) => {
    for (const group of groups) group.choose(names);
  };
  choose(READER);
  const presets = Object.entries(PRESETS).map(([label, names]) =>
    button(label, () => choose(names), { kind: "small" }),
  );
  return {
    content: [
      h("div", { class: "row spread divided" }, h("h2", {}, "Operations"), row(presets)),
      h(
        "div",
        { class: "fields three" },
        groups.map((group) => group.element),
      ),
    ],
    isEmpty: () => groups.every((group) => group.chosen().length === 0),
    /** @returns {Scope} */
    read() {
      /** @type {NonNullable<Scope["op_groups"]>} */
      const whole = {};
      for (const { level, access } of groups.filter((group) => group.whole()))
        whole[level] = { ...whole[level], [access]: true };
      return { op_groups: whole, ops: groups.flatMap((group) => (group.whole() ? [] : group.chosen())) };
    },
  };
}
