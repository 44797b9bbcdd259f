import { randomUUID } from "node:crypto";
import { AppendInput, AppendRecord, SeqNumMismatchError } from "@s2-dev/streamstore";

/** Appends messages to a stream, each exactly once. Wait for one append before starting the next. */
export class Writer {
  #id = randomUUID();
  #cluster;
  #stream;
  #next;

  /**
   * @param {import("./cluster.js").Cluster} cluster
   * @param {string} stream
   * @param {number} next The stream's next sequence number.
   */
  constructor(cluster, stream, next) {
    this.#cluster = cluster;
    this.#stream = stream;
    this.#next = next;
  }

  /** @param {import("./public/follow.js").Message} message */
  async append(message) {
    const seqNum = this.#next++;
    const body = JSON.stringify({ ...message, writer: this.#id });
    const input = AppendInput.create([AppendRecord.string({ body })], { matchSeqNum: seqNum });
    await this.#cluster.retry(async ({ basin }, options) => {
      const stream = basin.stream(this.#stream);
      try {
        await stream.append(input, options);
      } catch (error) {
        if (!(error instanceof SeqNumMismatchError)) throw error;
        // The position is taken: by an earlier attempt whose response was lost, or by another writer.
        const { records } = await stream.read({ start: { from: { seqNum } }, stop: { limits: { count: 1 } } }, options);
        if (records[0]?.body !== body) throw error;
      }
    });
  }
}
