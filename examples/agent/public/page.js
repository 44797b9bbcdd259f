// The page has no state but the chat's ID. It follows the chat's log, and the answer that is being written.
import { follow } from "millrace-client/follow";

/** @typedef {{ id: string, answer: HTMLElement, actions: HTMLElement, state: "new" | "followed" | "replied" }} Turn */

const find = (/** @type {string} */ selector) => /** @type {HTMLInputElement} */ (document.querySelector(selector));
/** @param {string} tag @param {object} properties */
const element = (tag, properties) => Object.assign(document.createElement(tag), properties);
const report = (/** @type {unknown} */ error) => find("#problem").replaceChildren(String(error));

// biome-ignore lint/suspicious/noDocumentCookie: it stands in for a sign-in
if (!/\buser=/.test(document.cookie)) document.cookie = `user=${crypto.randomUUID()}; SameSite=Strict; Max-Age=86400`;
const chat = new URLSearchParams(location.search).get("chat") || crypto.randomUUID();
history.replaceState(null, "", `?chat=${encodeURIComponent(chat)}`);
const chatPath = `/chats/${encodeURIComponent(chat)}`;

/** Every request of this application is safe to repeat. @param {string} method @param {string} path */
async function send(method, path, body = {}) {
  const init = { method, headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  for (;;) {
    const response = await fetch(path, init).catch(() => undefined);
    if (response?.ok) return find("#problem").replaceChildren();
    if (response && response.status < 500) throw new Error(await response.text());
    report("The server is not answering. Retrying…");
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

/** @param {Turn} turn @param {string} textContent @param {string} action */
function button(turn, textContent, action, body = {}) {
  const onclick = () => send("PUT", `${chatPath}/${turn.id}/${action}`, body).catch(report);
  return element("button", { textContent, onclick });
}

/** @param {Turn} turn @param {{ type: string, text?: string, action?: string }} chunk */
function show(turn, { type, text = "", action = "" }) {
  turn.answer.append(text);
  turn.answer.normalize();
  if (type === "canceled" || type === "failed") turn.answer.after(element("p", { className: type, textContent: type }));
  if (type === "approval") {
    const buttons = [button(turn, "Yes", "decision", { ok: true }), button(turn, "No", "decision", { ok: false })];
    turn.actions.prepend(element("span", { className: "approval" }));
    turn.actions.firstElementChild?.append(action, ...buttons);
  } else {
    turn.actions.querySelector(".approval")?.remove();
  }
}

/** @param {Turn} turn */
function finish(turn) {
  turn.answer.ariaBusy = "false";
  turn.actions.remove();
}

/** @type {Map<string, Turn>} */
const turns = new Map();

/** Turns are answered in order, so one connection is enough. */
async function followNextAnswer() {
  const turn = [...turns.values()].find((it) => it.answer.ariaBusy === "true");
  if (turn?.state !== "new") return;
  turn.state = "followed";
  try {
    const route = `/answers/${encodeURIComponent(chat)}/${turn.id}`;
    for await (const chunk of follow((signal) => fetch(route, { signal }))) show(turn, chunk);
  } catch (error) {
    report(error);
  }
  finish(turn);
  followNextAnswer();
}

async function followChat() {
  for await (const entry of follow((signal) => fetch(chatPath, { method: "PUT", signal }))) {
    if (entry.ask) {
      const [answer, actions] = [element("p", { className: "answer", ariaBusy: "true" }), element("p", {})];
      const turn = /** @type {Turn} */ ({ id: entry.ask, answer, actions, state: "new" });
      turns.set(turn.id, turn);
      actions.append(button(turn, "Stop", "cancel"));
      find("#log").append(element("p", { className: "question", textContent: entry.text }), answer, actions);
      // After a reload, wait for the rest of the log, which may have the reply.
      setTimeout(followNextAnswer);
    }
    const replied = turns.get(entry.reply);
    if (replied?.state === "new") {
      replied.state = "replied";
      for (const chunk of entry.chunks) show(replied, chunk);
      finish(replied);
    }
  }
}

async function listChats() {
  for (const { chat, title } of await (await fetch("/chats")).json()) {
    find("nav").append(element("a", { href: `?chat=${chat}`, textContent: title }));
  }
}

find("form").onsubmit = (event) => {
  event.preventDefault();
  const text = find("input").value;
  find("input").value = "";
  send("PUT", `${chatPath}/${crypto.randomUUID()}`, { text }).catch((error) => {
    find("input").value ||= text;
    report(error);
  });
};

find("#delete").onclick = async (event) => {
  event.preventDefault();
  if (!confirm("Delete all your chats?")) return;
  await send("DELETE", "/me");
  // biome-ignore lint/suspicious/noDocumentCookie: signs out
  document.cookie = "user=; Max-Age=0";
  location.assign("/");
};

find("input").focus();
followChat().catch(report);
listChats().catch(report);
