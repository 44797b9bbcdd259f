import { find, post, showStatus } from "./common.js";
import { follow } from "./follow.js";

const main = find("main");
const log = find("#log");
const problem = find("#problem");
const form = /** @type {HTMLFormElement} */ (find("form"));
const input = /** @type {HTMLTextAreaElement} */ (find("textarea"));

// The chat's ID in the address is the page's only state. Everything else comes from the streams.
const chat = new URLSearchParams(location.search).get("chat") || crypto.randomUUID();
history.replaceState(null, "", `?chat=${encodeURIComponent(chat)}`);
const chatPath = `/chats/${encodeURIComponent(chat)}`;

/** @param {"question" | "answer" | "failure"} className */
function paragraph(className, textContent = "") {
  return Object.assign(document.createElement("p"), { className, textContent });
}

let isScrollDue = false;

/** Call before adding text. It measures once per frame: a layout for every message would freeze a slow machine. */
function stayAtBottom() {
  if (isScrollDue) return;
  isScrollDue = true;
  const atBottom = main.scrollHeight - main.scrollTop - main.clientHeight < 60;
  requestAnimationFrame(() => {
    isScrollDue = false;
    if (atBottom) main.scrollTop = main.scrollHeight;
  });
}

/**
 * Shows a stream's messages until it is closed.
 * @param {string} linkAction
 * @param {(message: import("./follow.js").Message) => void} show
 */
function showStream(linkAction, show) {
  return follow({
    getLink: () => post(`${chatPath}/${linkAction}`),
    onMessages(messages) {
      stayAtBottom();
      messages.forEach(show);
    },
    onStatus: showStatus,
  });
}

const FAILURES = {
  error: "This answer could not be completed. Try asking again.",
  interrupted: "This answer was interrupted.",
};

/** @type {string | undefined} A question whose request has not succeeded. It may be stored all the same. */
let unconfirmed;

/** @param {import("./follow.js").Question} question */
async function showTurn(question) {
  if (question.text === unconfirmed && input.value === unconfirmed) input.value = "";
  const answer = paragraph("answer");
  answer.ariaBusy = "true";
  log.append(paragraph("question", question.text), answer);
  await showStream(`${question.answer}/link`, (message) => {
    if ("text" in message) answer.append(message.text);
    else answer.after(paragraph("failure", FAILURES[message.type]));
    answer.normalize();
  });
  answer.ariaBusy = "false";
  problem.textContent = "";
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  if (input.readOnly) return;
  input.readOnly = true;
  problem.textContent = "";
  try {
    unconfirmed = input.value;
    await post(`${chatPath}/questions`, { text: input.value });
    unconfirmed = undefined;
    input.value = "";
    main.scrollTop = main.scrollHeight;
  } catch (error) {
    problem.textContent = /** @type {Error} */ (error).message;
  }
  input.readOnly = false;
  input.focus();
});

input.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  form.requestSubmit();
});

input.focus();
showStream("link", (message) => {
  if (message.type === "question") showTurn(message);
});
