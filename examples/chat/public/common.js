/** @param {string} selector */
export const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @param {string} path */
export async function post(path, body = {}) {
  const response = await fetch(path, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  }).catch(() => {
    throw new Error("The backend is unreachable.");
  });
  const result = await response.json();
  if (!response.ok) throw new Error(result.message);
  return result;
}

/** @param {boolean} connected @param {string} text */
export function showStatus(connected, text) {
  const status = find("#status");
  status.classList.toggle("connected", connected);
  // Screen readers announce every assignment.
  if (status.textContent !== text) status.textContent = text;
}
