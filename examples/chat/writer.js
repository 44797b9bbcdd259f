import { randomUUID } from "node:crypto";
import { AppendInput, AppendRecord, S2Error, SeqNumMismatchError } from "@s2-dev/streamstore";

/** @import { Message } from "./public/follow.js" */

/** The command that ends a stream for good. S2's SDK has no helper for it. */
const CLOSE = AppendRecord.string({ headers: [["", "close"]], body: "" });

/**
 * Ends an abandoned answer, unless it has ended. If its writer is alive after all, its next append fails.
 * @param {import("./cluster.js").Cluster} cluster
 * @param {string} stream
 */
export async function closeAbandoned(cluster, stream) {
  if (await cluster.isClosed(stream)) return;
  const input = AppendInput.create([AppendRecord.string({ body: JSON.stringify({ type: "interrupted" }) }), CLOSE]);
  try {
    await cluster.retry(({ basin }, options) => basin.stream(stream).append(input, options));
  } catch (error) {
    // An earlier attempt has closed it, or it has expired.
    if (!(error instanceof S2Error && ["invalid", "stream_not_found"].includes(error.code ?? ""))) throw error;
  }
}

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

  /** @param {Message} message */
  append(message) {
    return this.#write([this.#record(message)]);
  }

  /**
   * Appends the last messages and closes the stream, in one atomic batch.
   * @param {Message[]} messages
   */
  close(messages) {
    return this.#write([...messages.map((message) => this.#record(message)), CLOSE]);
  }

  /** @param {Message} message */
  #record(message) {
    return AppendRecord.string({ body: JSON.stringify({ ...message, writer: this.#id }) });
  }

  /** @param {AppendRecord[]} batch */
  async #write(batch) {
    const seqNum = this.#next;
    this.#next += batch.length;
    const input = AppendInput.create(batch, { matchSeqNum: seqNum });
    await this.#cluster.retry(async ({ basin }, options) => {
      const stream = basin.stream(this.#stream);
      try {
        await stream.append(input, options);
      } catch (error) {
        if (!(error instanceof SeqNumMismatchError)) throw error;
        // The position is taken: by an earlier attempt whose response was lost, or by another writer.
        const { records } = await stream.read({ start: { from: { seqNum } }, stop: { limits: { count: 1 } } }, options);
        if (records[0]?.body !== batch[0]?.body) throw error;
      }
    });
  }
}
