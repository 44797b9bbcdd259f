import { follow } from "./follow.js";

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const main = find("main");
const log = find("#log");
const status = find("#status");
const problem = find("#problem");
const form = /** @type {HTMLFormElement} */ (find("form"));
const input = /** @type {HTMLTextAreaElement} */ (find("textarea"));

// The chat's ID in the address is the page's only state. Everything else comes from the stream.
const chat = new URLSearchParams(location.search).get("chat") || crypto.randomUUID();
history.replaceState(null, "", `?chat=${encodeURIComponent(chat)}`);

/** @param {"link" | "questions"} action */
async function post(action, body = {}) {
  const response = await fetch(`/chats/${encodeURIComponent(chat)}/${action}`, {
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

/** @param {"question" | "answer" | "failure"} className */
function add(className, textContent = "") {
  return log.appendChild(Object.assign(document.createElement("p"), { className, textContent }));
}

/** @type {HTMLElement | undefined} The unfinished answer. */
let answer;
/** @type {string | undefined} A question whose request has not succeeded. It may be stored all the same. */
let unconfirmed;

function openAnswer() {
  answer ??= Object.assign(add("answer"), { ariaBusy: "true" });
  return answer;
}

/** @param {string} [failure] */
function closeAnswer(failure) {
  if (!answer) return;
  answer.ariaBusy = "false";
  answer = undefined;
  problem.textContent = "";
  if (failure) add("failure", failure);
}

/** @param {import("./follow.js").Message} message */
function show(message) {
  switch (message.type) {
    case "question":
      closeAnswer("This answer was interrupted.");
      if (message.text === unconfirmed && input.value === unconfirmed) input.value = "";
      add("question", message.text);
      openAnswer();
      break;
    case "text":
      openAnswer().append(message.text);
      openAnswer().normalize();
      break;
    case "end":
      closeAnswer();
      break;
    case "error":
      closeAnswer("This answer could not be completed. Try asking again.");
  }
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  if (input.readOnly) return;
  input.readOnly = true;
  problem.textContent = "";
  try {
    unconfirmed = input.value;
    await post("questions", { text: input.value });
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
follow({
  getLink: () => post("link"),
  onMessages(messages) {
    const atBottom = main.scrollHeight - main.scrollTop - main.clientHeight < 60;
    messages.forEach(show);
    if (atBottom) main.scrollTop = main.scrollHeight;
  },
  onStatus(connected, text) {
    status.classList.toggle("connected", connected);
    // Screen readers announce every assignment.
    if (status.textContent !== text) status.textContent = text;
  },
});
