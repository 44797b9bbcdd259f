/** @import { Attributes, Child } from "./types.js" */
import { splitInvisible } from "../text/invisible.js";

/** @param {ParentNode} parent @param {Child} child */
function add(parent, child) {
  if (!child) return;
  if (Array.isArray(child)) {
    for (const each of child) add(parent, each);
  } else if (typeof child === "string") {
    for (const [index, part] of splitInvisible(child).entries()) {
      if (part) parent.append(index % 2 ? h("span", { class: "invisible" }, new Text(part)) : part);
    }
  } else parent.append(child);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, String(value));
  }
  add(element, children);
  return element;
}

/**
 * Builds an element. Strings always become text nodes, with invisible characters spelled out.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** Replaces an element's content. @param {Element} element @param {Child[]} children */
export function fill(element, ...children) {
  element.replaceChildren();
  add(element, children);
}

/** Text whose line breaks and tabs take effect instead of being spelled out. @param {string} text */
export function multiline(text) {
  return text.split(/([\n\t]+)/).map((part, index) => (index % 2 ? new Text(part) : part));
}

let ids = 0;

export function uniqueId() {
  return `id-${ids++}`;
}
