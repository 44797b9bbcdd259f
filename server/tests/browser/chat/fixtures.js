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
    const ops = ["create-basin", "create-stream", "check-tail", "append", "fence", "read"];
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
    const errors = [];
    page.on("pageerror", (error) => errors.push(error));

    await use({
      backend,
      basin,
      stream: () => `chats/${new URL(page.url()).searchParams.get("chat")}`,
      async open(env) {
        backend.env = { ...defaults, ...env };
        await backend.start();
        await page.goto(backend.url);
        await expect(page.getByRole("status")).toContainText("Connected");
      },
      /** Returns once the answer's first word is on the page. */
      async ask(question = uniqueName("question")) {
        const connection = once(model, "connection");
        // The page can see an answer end before the backend has the acknowledgement.
        await expect.poll(() => submit(page, question)).not.toBe(409);
        await expect(page.locator(".question").last()).toHaveJSProperty("textContent", question);
        const answer = new Answer((await connection)[0]);
        answer.say();
        await answer.expectOn(page);
        return answer;
      },
    });

    await backend.kill();
    model.close();
    await keepLogs("backend", [backend]);
    expect(errors).toEqual([]);
  },
});
