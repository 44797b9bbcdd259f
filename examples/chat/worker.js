import { writeAnswer } from "./answer.js";
import { followWatch } from "./public/watch.js";
import { closeAbandoned, Writer } from "./writer.js";

const MAX_OPEN_ANSWERS = 100;
const RETRY_MS = 5000;

/**
 * Answers the questions that the watch reports. It needs no checkpoints: a chat has at most one unanswered question, and
 * the answer's stream shows how far it got. Run only one, because it takes another worker's answer for an abandoned one.
 */
export class Worker {
  /** @type {Set<string>} Chats that may have a new question, oldest first. */
  #pending = new Set();
  /** @type {Set<string>} */
  #active = new Set();

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {import("./answer.js").TextGenerator} generate
   */
  constructor(cluster, generate) {
    this.cluster = cluster;
    this.generate = generate;
  }

  /** @param {string} watch */
  run(watch) {
    return followWatch({
      getPage: (query) => this.cluster.watched(watch, query),
      getLink: async () => ({ urls: await this.cluster.readLink(watch, 86_400) }),
      onState: ({ stream, tail, deleted }) => {
        const [, , answer] = stream.split("/");
        if (!answer && tail > 0 && !deleted) this.#enqueue(stream);
      },
      onStatus: (connected, text) => connected || console.warn(`The worker lost its watch. ${text}`),
    });
  }

  /** @param {string} chat */
  #enqueue(chat) {
    this.#pending.add(chat);
    this.#startPending();
  }

  #startPending() {
    for (const chat of this.#pending) {
      if (this.#active.size >= MAX_OPEN_ANSWERS) return;
      if (this.#active.has(chat)) continue;
      this.#pending.delete(chat);
      this.#active.add(chat);
      this.#answer(chat)
        .catch((error) => {
          console.error(`Failed to handle ${chat}, retrying: ${error}`);
          setTimeout(() => this.#enqueue(chat), RETRY_MS);
        })
        .finally(() => {
          this.#active.delete(chat);
          this.#startPending();
        });
    }
  }

  /** @param {string} chat */
  async #answer(chat) {
    const record = await this.cluster.lastRecord(chat);
    if (!record) return;
    const { text, answer } = JSON.parse(record.body);
    const stream = `${chat}/${answer}`;
    // The answer is complete, or a crash has interrupted it.
    if ((await this.cluster.open(stream)) > 0) return closeAbandoned(this.cluster, stream);
    try {
      await writeAnswer(new Writer(this.cluster, stream, 0), this.generate, text);
    } catch (error) {
      console.error(`Failed to write an answer: ${error}`);
      await closeAbandoned(this.cluster, stream);
    }
  }
}
