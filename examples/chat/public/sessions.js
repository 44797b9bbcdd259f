// Lists the chats that are being answered. It reads only the watch, however many there are.
import { find, post, showStatus } from "./common.js";
import { followWatch } from "./watch.js";

const list = find("#sessions");

/** @type {Map<string, { tail: number, row: HTMLElement } | null>} Null once ended, so that a late event is ignored. */
const answers = new Map();

followWatch({
  getPage: (query) => post(`/sessions/watched?${new URLSearchParams(query)}`),
  getLink: () => post("/sessions/link"),
  onStatus: showStatus,
  onReset() {
    answers.clear();
    list.replaceChildren();
  },
  onState({ stream, tag, tail, closed, deleted }) {
    const [, , chat = "", answer] = stream.split("/");
    const key = `${stream} ${tag}`;
    const known = answers.get(key);
    if (!answer || known === null) return;
    if (closed || deleted) {
      known?.row.remove();
      answers.set(key, null);
    } else if (tail > (known?.tail ?? 0)) {
      const row = known?.row ?? list.appendChild(document.createElement("li"));
      const name = Object.assign(document.createElement("code"), { textContent: chat.slice(0, 8) });
      row.replaceChildren(name, ` ${tail} ${tail === 1 ? "record" : "records"}`);
      answers.set(key, { tail, row });
    }
  },
});
