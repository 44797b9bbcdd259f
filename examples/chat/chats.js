import { createHash, randomUUID } from "node:crypto";
import { SeqNumMismatchError } from "@s2-dev/streamstore";
import { HttpError } from "./http-error.js";
import { Writer } from "./writer.js";

export const PREFIX = "chats/";
export const QUESTIONS = `${PREFIX}questions/`;
/** These two share the prefix, so that one token covers everything. */
export const WATCH = `${PREFIX}watch`;
export const QUEUE = `${PREFIX}jobs`;

/**
 * A chat's ID grants access to it, and the watch shows stream names to every visitor. So a name holds only a hash.
 * @param {string} chat
 */
const streamOf = (chat) => QUESTIONS + createHash("sha256").update(chat).digest("hex");

/**
 * Answers are outside the queue's prefix, so that they cause no jobs.
 * @param {string} questions The chat's stream.
 * @param {string} answer
 */
export const answerOf = (questions, answer) => `${PREFIX}answers/${questions.slice(QUESTIONS.length)}/${answer}`;

/** A chat is a stream of questions. Each answer has a stream of its own, which is closed when the answer ends. */
export class Chats {
  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {number} linkSeconds
   */
  constructor(cluster, linkSeconds) {
    this.cluster = cluster;
    this.linkSeconds = linkSeconds;
  }

  /**
   * Returns a link to a chat's questions, or to one of its answers.
   * @param {string} chat
   * @param {string} [answer]
   * @returns {Promise<import("./public/follow.js").Link>}
   */
  async link(chat, answer) {
    const stream = answer ? answerOf(streamOf(chat), answer) : streamOf(chat);
    await this.cluster.open(stream);
    return { urls: await this.cluster.readLink(stream, this.linkSeconds) };
  }

  async watchLink() {
    return { urls: await this.cluster.readLink(WATCH, this.linkSeconds) };
  }

  /** @param {Record<string, string>} query */
  watched(query) {
    return this.cluster.watched(WATCH, query);
  }

  /**
   * Stores a question. The queue hands it to a worker.
   * @param {string} chat
   * @param {string} text
   */
  async ask(chat, text) {
    const stream = streamOf(chat);
    const busy = new HttpError(409, "Wait for the current answer to finish.");
    // The position is taken before the check, so only one of two concurrent questions is stored.
    const writer = new Writer(this.cluster, stream, await this.cluster.open(stream));
    const previous = await this.cluster.lastRecord(stream);
    if (previous && !(await this.cluster.isClosed(answerOf(stream, JSON.parse(previous.body).answer)))) throw busy;
    await writer.append({ type: "question", text, answer: randomUUID() }).catch((error) => {
      throw error instanceof SeqNumMismatchError ? busy : error;
    });
  }
}
