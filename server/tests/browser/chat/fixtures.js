import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { join } from "node:path";
import { test as base, expect, keepLogs, uniqueName } from "../support/fixtures.js";
import { freeAddress } from "../support/ports.js";
import { ServerProcess } from "../support/process.js";

const MAIN = join(import.meta.dirname, "../../../../examples/chat/main.js");

/** The test's end of one run of generator.js. */
class Answer {
  text = "";

  constructor(socket) {
    // The backend hangs up when it abandons an answer.
    this.socket = socket.on("error", () => {});
  }

  send(value) {
    this.socket.write(`${JSON.stringify(value)}\n`);
  }

  /** By default, says a word that differs from all earlier ones. */
  say(piece = `${this.text.length} `) {
    this.text += piece;
    this.send(piece);
  }

  /** Keeps producing text while `action` runs. */
  async during(action) {
    const timer = setInterval(() => this.say(), 10);
    await action().finally(() => clearInterval(timer));
  }

  async expectOn(page) {
    await expect(page.locator(".answer").last()).toHaveJSProperty("textContent", this.text);
  }

  async finishOn(...pages) {
    this.say();
    this.socket.end();
    for (const page of pages) {
      await expect(page.locator(".answer").last()).toHaveAttribute("aria-busy", "false");
      await this.expectOn(page);
    }
  }
}

export async function submit(page, question) {
  await expect(page.getByLabel("Question")).toBeEditable();
  await page.getByLabel("Question").fill(question);
  const [response] = await Promise.all([page.waitForResponse(/questions$/), page.keyboard.press("Enter")]);
  return response.status();
}

export const test = base.extend({
  // `chat.open(env)` starts the backend, with the permissions that its README lists, and opens the page.
  chat: async ({ cluster, api, page }, use) => {
    const model = createServer({ noDelay: true }).listen(0, "127.0.0.1");
    await once(model, "listening");
    const basin = uniqueName("chat");
    const ops = ["create-basin", "create-stream", "list-streams", "check-tail", "append", "fence", "read"];
    const { token } = await api.issueToken({ basins: { exact: basin }, streams: { prefix: "chats/" }, ops });
    const defaults = {
      PORT: (await freeAddress()).split(":")[1],
      S2_ACCESS_TOKEN: token,
      CHAT_BASIN: basin,
      CHAT_ENDPOINTS: cluster.nodes.map((node) => node.url).join(),
      CHAT_GENERATOR: join(import.meta.dirname, "generator.js"),
      MODEL_PORT: String(model.address().port),
    };
    const backend = new ServerProcess(process.execPath, [MAIN], defaults);
    const second = new ServerProcess(process.execPath, [MAIN], { ...defaults, PORT: "0" });
    const errors = [];
    page.on("pageerror", (error) => errors.push(error));

    const waiting = [];
    model.on("connection", (socket) => {
      if (waiting.length > 0) waiting.shift()(new Answer(socket));
      else errors.push("the worker started an answer that no test expected");
    });
    const id = () => new URL(page.url()).searchParams.get("chat");
    /** Call it before the question is stored. */
    const nextAnswer = () => new Promise((resolve) => waiting.push(resolve));

    await use({
      backend,
      second,
      basin,
      id,
      nextAnswer,
      stream: () => `chats/questions/${createHash("sha256").update(id()).digest("hex")}`,
      /** Asks without a page, and returns the status. */
      async post(chat) {
        const request = { method: "POST", body: '{"text": "Why?"}', headers: { "content-type": "application/json" } };
        return (await fetch(`${backend.url}/chats/${chat}/questions`, request)).status;
      },
      async open(env) {
        backend.env = { ...defaults, ...env };
        await backend.start();
        await page.goto(backend.url);
        await expect(page.getByRole("status")).toContainText("Connected");
      },
      /** Returns once the answer's first word is on the page. */
      async ask(question = uniqueName("question")) {
        const started = nextAnswer();
        expect(await submit(page, question)).toBe(202);
        await expect(page.locator(".question").last()).toHaveJSProperty("textContent", question);
        const answer = await started;
        answer.say();
        await answer.expectOn(page);
        return answer;
      },
    });

    await Promise.all([backend.kill(), second.kill()]);
    model.close();
    await keepLogs("backend", [backend, second]);
    expect(errors).toEqual([]);
  },
});
