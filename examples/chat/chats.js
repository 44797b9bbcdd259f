import { writeAnswer } from "./answer.js";
import { HttpError } from "./http-error.js";
import { Writer } from "./writer.js";

const MAX_OPEN_ANSWERS = 100;

/** Each chat is one stream, which holds its questions and answers. */
export class Chats {
  /** @type {Set<string>} */
  #answering = new Set();

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {import("./answer.js").TextGenerator} generate
   * @param {number} linkSeconds
   */
  constructor(cluster, generate, linkSeconds) {
    this.cluster = cluster;
    this.generate = generate;
    this.linkSeconds = linkSeconds;
  }

  /**
   * @param {string} stream
   * @returns {Promise<import("./public/follow.js").Link>}
   */
  async link(stream) {
    return { tail: await this.cluster.open(stream), urls: await this.cluster.readLink(stream, this.linkSeconds) };
  }

  /**
   * Returns once the question is stored. The answer is written in the background, whether or not anyone reads it.
   * @param {string} stream
   * @param {string} question
   */
  async ask(stream, question) {
    if (this.#answering.has(stream)) throw new HttpError(409, "Wait for the current answer to finish.");
    if (this.#answering.size >= MAX_OPEN_ANSWERS) throw new HttpError(503, "The server is busy. Try again shortly.");
    this.#answering.add(stream);
    try {
      const writer = new Writer(this.cluster, stream, await this.cluster.open(stream));
      await writer.append({ type: "question", text: question });
      writeAnswer(writer, this.generate, question)
        .catch((error) => console.error(`Failed to write an answer: ${error}`))
        .finally(() => this.#answering.delete(stream));
    } catch (error) {
      this.#answering.delete(stream);
      throw error;
    }
  }
}
