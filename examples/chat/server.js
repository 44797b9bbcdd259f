import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { HttpError } from "./http-error.js";

/** @import { IncomingMessage } from "node:http" */
/** @import { Chats } from "./chats.js" */

const MAX_QUESTION_CHARS = 4000;
const MAX_BODY_BYTES = 65_536;
const FILES = new Map([
  ["/", { name: "index.html", type: "text/html" }],
  ["/style.css", { name: "style.css", type: "text/css" }],
  ["/sessions", { name: "sessions.html", type: "text/html" }],
  ["/common.js", { name: "common.js", type: "text/javascript" }],
  ["/page.js", { name: "page.js", type: "text/javascript" }],
  ["/follow.js", { name: "follow.js", type: "text/javascript" }],
  ["/sessions.js", { name: "sessions.js", type: "text/javascript" }],
  ["/watch.js", { name: "watch.js", type: "text/javascript" }],
]);

/**
 * @param {number} status
 * @param {object} value
 */
const reply = (status, value) => ({ status, type: "application/json", body: JSON.stringify(value) });

/** @param {IncomingMessage} request */
async function readQuestion(request) {
  const length = request.headers["content-length"];
  if (!length) throw new HttpError(411, "The request needs a Content-Length header.");
  if (Number(length) > MAX_BODY_BYTES) throw new HttpError(413, "The question is too long.");
  const body = await json(request).catch(() => {
    throw new HttpError(400, "The request is not valid JSON.");
  });
  const text = /** @type {{ text?: unknown } | null} */ (body)?.text;
  if (typeof text !== "string" || !text.trim()) throw new HttpError(400, "Enter a question.");
  if (text.length > MAX_QUESTION_CHARS) throw new HttpError(413, `Use at most ${MAX_QUESTION_CHARS} characters.`);
  return text;
}

/**
 * @param {Chats} chats
 * @param {IncomingMessage} request
 */
async function route(chats, request) {
  const [path = "", query] = request.url?.split("?") ?? [];
  const file = FILES.get(path);
  if (file && request.method === "GET") {
    return { status: 200, type: file.type, body: await readFile(new URL(`public/${file.name}`, import.meta.url)) };
  }

  const [, chat, action, answer] =
    /^\/chats\/([0-9a-f-]{36})\/(questions|link|([0-9a-f-]{36})\/link)$/.exec(path) ?? [];
  const isWatch = path === "/sessions/link" || path === "/sessions/watched";
  if (!(chat || isWatch) || request.method !== "POST") throw new HttpError(404, "No such page or chat.");
  // Other sites cannot send this type without a CORS preflight, which this server refuses.
  if (request.headers["content-type"]?.split(";")[0] !== "application/json") throw new HttpError(415, "Send JSON.");
  if (!chat) {
    // In a real application, check here that the user may see the activity of all chats.
    if (path === "/sessions/link") return reply(200, await chats.watchLink());
    return reply(200, await chats.watched(Object.fromEntries(new URLSearchParams(query))));
  }
  // In a real application, check here that the chat belongs to the signed-in user.
  if (action !== "questions") return reply(200, await chats.link(chat, answer));
  await chats.ask(chat, await readQuestion(request));
  return reply(202, {});
}

/** @param {Chats} chats */
export function createChatServer(chats) {
  return createServer(async (request, response) => {
    const { status, type, body } = await route(chats, request).catch((error) => {
      if (error instanceof HttpError) return reply(error.status, { message: error.message });
      console.error(`A request failed: ${error}`);
      return reply(502, { message: "The request to Millrace failed. See the backend's log." });
    });
    response.writeHead(status, { "content-type": `${type}; charset=utf-8`, "cache-control": "no-store" }).end(body);
  });
}
