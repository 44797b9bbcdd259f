/** @typedef {{ type: "question" | "text", text: string } | { type: "end" | "error" }} Message */
/** @typedef {{ urls: string[], tail: number }} Link */

/** Nodes send a heartbeat at least every 15 seconds. A machine that loses power does not close its connections. */
const SILENCE_MS = 35_000;

/**
 * Reads until the connection fails, falls silent, or the link expires.
 * @param {string} url
 * @param {(records: { seq_num: number, body: string }[]) => void} onRecords Heartbeats have no records.
 * @returns {Promise<void>}
 */
function read(url, onRecords) {
  return new Promise((resolve) => {
    const source = new EventSource(url);
    let timer = setTimeout(close, SILENCE_MS);
    function close() {
      clearTimeout(timer);
      // Left open, the EventSource would reconnect, but only to the same node and with the same link.
      source.close();
      resolve();
    }
    source.addEventListener("error", close);
    for (const type of ["batch", "ping"]) {
      source.addEventListener(type, (event) => {
        clearTimeout(timer);
        timer = setTimeout(close, SILENCE_MS);
        onRecords(JSON.parse(event.data).records ?? []);
      });
    }
  });
}

/**
 * Delivers a chat's messages in order, each once, for as long as the page is open.
 * @param {object} chat
 * @param {() => Promise<Link>} chat.getLink
 * @param {(messages: Message[]) => void} chat.onMessages
 * @param {(connected: boolean, text: string) => void} chat.onStatus
 */
export async function follow({ getLink, onMessages, onStatus }) {
  let next = 0;
  let delay = 100;
  for (let attempt = 0; ; attempt++) {
    try {
      const { urls, tail } = await getLink();
      // The chat expired while this tab was open, and its stream is a new one.
      if (tail < next) next = 0;
      const url = `${urls[attempt % urls.length]}&seq_num=${next}`;
      await read(url, (records) => {
        delay = 100;
        onStatus(true, `Connected to ${new URL(url).host}`);
        const last = records.at(-1);
        if (!last) return;
        next = last.seq_num + 1;
        onMessages(records.map((record) => JSON.parse(record.body)));
      });
      onStatus(false, "Reconnecting…");
    } catch (error) {
      onStatus(false, /** @type {Error} */ (error).message);
    }
    await new Promise((resolve) => setTimeout(resolve, delay));
    delay = Math.min(delay * 2, 3000);
  }
}
