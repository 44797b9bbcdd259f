// Hides the actions that the token is known not to allow.
/** @import { Target } from "../api/permissions.js" */
import { isDenied, permissions } from "../api/permissions.js";

/** @type {WeakMap<Element, () => void>} */
const updates = new WeakMap();

permissions.addEventListener("change", () => {
  for (const element of document.querySelectorAll("[data-denied]")) updates.get(element)?.();
});

/**
 * Returns the element, which is displayed only while the permissions are not denied.
 * @template {HTMLElement} E
 * @param {Target} target
 * @param {string} needs
 * @param {E} element
 */
export function permitted(target, needs, element) {
  const update = () => element.setAttribute("data-denied", String(isDenied(target, needs)));
  updates.set(element, update);
  update();
  return element;
}
