/** @typedef {(question: string, signal: AbortSignal) => AsyncIterable<string>} TextGenerator */

/** Bounds memory, and keeps a record below 1 MiB even if JSON escapes every character. */
const MAX_ANSWER_CHARS = 100_000;
const MAX_ANSWER_MS = 600_000;

/**
 * Writes the generator's text, then closes the stream. Rejects if the stream cannot be written.
 * @param {import("./writer.js").Writer} writer
 * @param {TextGenerator} generate
 * @param {string} question
 */
export async function writeAnswer(writer, generate, question) {
  const stop = new AbortController();
  const timer = setTimeout(() => stop.abort(new Error("the answer took too long")), MAX_ANSWER_MS);
  let length = 0;
  let failed = false;

  // Text that arrives during an append goes into the next one, so the generator never waits for the store.
  let unsent = "";
  let appends = Promise.resolve();
  async function flush() {
    const text = unsent;
    unsent = "";
    await writer.append({ type: "text", text });
  }

  try {
    for await (const piece of generate(question, stop.signal)) {
      stop.signal.throwIfAborted();
      if (typeof piece !== "string") throw new TypeError("the generator must yield strings");
      length += piece.length;
      if (length > MAX_ANSWER_CHARS) throw new RangeError(`the answer exceeds ${MAX_ANSWER_CHARS} characters`);
      if (piece && !unsent) {
        appends = appends.then(flush);
        appends.catch((error) => stop.abort(error));
      }
      unsent += piece;
    }
  } catch (error) {
    // The details stay in the log: a provider's errors are not meant for users.
    console.error(`The generator stopped: ${error}`);
    failed = true;
  }
  clearTimeout(timer);
  stop.abort();
  await appends;
  await writer.close(failed ? [{ type: "error" }] : []);
}
