/** @import { Attributes, Child } from "./types.js" */
/** @import { IconName } from "./icons.js" */
import { spellInvisible } from "../text/invisible.js";
import { h, uniqueId } from "./dom.js";
import { icon } from "./icons.js";

/**
 * @param {string} text
 * @param {() => unknown} action
 * @param {{ kind?: string, icon?: IconName, label?: string }} options
 */
export function button(text, action, options = {}) {
  const label = options.label && spellInvisible(options.label);
  const attributes = { type: "button", class: `button ${options.kind ?? ""}`, "aria-label": label };
  const element = h("button", attributes, options.icon && icon(options.icon), text && h("span", {}, text));
  element.addEventListener("click", () => {
    if (element.ariaDisabled !== "true") action();
  });
  return element;
}

/** Unlike `disabled`, this keeps the keyboard focus on the button. @param {HTMLElement} element @param {boolean} on */
export function enable(element, on) {
  element.ariaDisabled = on ? null : "true";
}

/** @param {Attributes} attributes */
export function input(attributes = {}) {
  return h("input", {
    class: "input",
    type: "text",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    ...attributes,
  });
}

/**
 * @param {Record<string, string>} options Labels by value. An unknown current value is added to them.
 * @param {string} current
 * @param {Attributes} attributes
 */
export function select(options, current, attributes = {}) {
  const all = Object.entries(Object.hasOwn(options, current) ? options : { ...options, [current]: current });
  const children = all.map(([value, label]) => h("option", { value, selected: value === current }, label));
  return h("select", { class: "input", ...attributes }, children);
}

/** @param {string} label @param {HTMLElement} control @param {Child} [hint] */
export function field(label, control, hint) {
  control.id = uniqueId();
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { class: "label", for: control.id }, label),
    control,
    hint && h("small", { id: `${control.id}-hint` }, hint),
  );
}

/** @param {Child} label */
export function checkbox(label, checked = false) {
  const box = h("input", { type: "checkbox", checked });
  return { box, element: h("label", { class: "check" }, box, h("span", {}, label)) };
}

/**
 * Radio buttons in one strip.
 * @param {string} label
 * @param {Record<string, string>} options Labels by value.
 * @param {string} current
 * @param {(value: string) => void} change
 */
export function segmented(label, options, current, change) {
  const name = uniqueId();
  const choices = Object.entries(options).map(([value, text]) => {
    const radio = h("input", { type: "radio", name, value, checked: value === current });
    radio.addEventListener("change", () => change(value));
    return h("label", { class: "segment" }, radio, text);
  });
  return h("div", { class: "segmented", role: "radiogroup", "aria-label": label }, choices);
}

/** @param {string} summary @param {Child[]} content */
export function disclosure(summary, ...content) {
  return h("details", { class: "disclosure" }, h("summary", {}, summary), h("div", { class: "stack" }, content));
}
