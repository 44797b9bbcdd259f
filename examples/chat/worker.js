import { setTimeout as sleep } from "node:timers/promises";
import { writeAnswer } from "./answer.js";
import { answerOf, QUEUE } from "./chats.js";
import { closeAbandoned, Writer } from "./writer.js";

/** @import { TextGenerator } from "./answer.js" */
/** @import { Cluster } from "./cluster.js" */
/** @typedef {{ stream: string, records: { body: string }[], lease: string, next: number }} Job */

const MAX_OPEN_ANSWERS = 100;

/**
 * Answers the questions that the queue delivers. Any number of backends can run this.
 * @param {Cluster} cluster
 * @param {TextGenerator} generate
 * @param {number} leaseSeconds
 */
export async function work(cluster, generate, leaseSeconds) {
  /** @type {(action: string, body: object) => Promise<Job | undefined>} */
  const post = (action, body) =>
    cluster.queue(QUEUE, action, body).catch((error) => {
      console.error(`Failed to ${action}: ${error}`);
      return sleep(1000, undefined);
    });

  /** @param {Job} job */
  async function handle({ stream, records, lease, next }) {
    const timer = setInterval(() => post("extend", { lease, lease_secs: leaseSeconds }), (leaseSeconds * 1000) / 6);
    const [action, body] = await answerAll(cluster, generate, stream, records).then(
      () => /** @type {const} */ (["ack", { lease, next }]),
      (error) => /** @type {const} */ (["fail", { lease, error: String(error) }]),
    );
    clearInterval(timer);
    await post(action, body);
  }

  const open = new Set();
  for (;;) {
    if (open.size >= MAX_OPEN_ANSWERS) await Promise.race(open);
    const job = await post("claim", { wait: 5, lease_secs: leaseSeconds });
    if (!job) continue;
    const done = handle(job).finally(() => open.delete(done));
    open.add(done);
  }
}

/**
 * @param {Cluster} cluster
 * @param {TextGenerator} generate
 * @param {string} chat
 * @param {Job["records"]} questions
 */
async function answerAll(cluster, generate, chat, questions) {
  for (const question of questions) {
    const { text, answer } = JSON.parse(question.body);
    const stream = answerOf(chat, answer);
    // If it has records, an earlier worker has finished it or has died.
    if ((await cluster.open(stream)) === 0) {
      try {
        await writeAnswer(new Writer(cluster, stream, 0), generate, text);
        continue;
      } catch (error) {
        console.error(`Failed to write an answer: ${error}`);
      }
    }
    await closeAbandoned(cluster, stream);
  }
}
