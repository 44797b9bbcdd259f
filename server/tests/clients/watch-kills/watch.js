// Follows a watch by long polling, one request at a time.

/** @typedef {{ stream: string, tag: string, tail: number, closed: boolean, deleted: boolean }} State */
/** @typedef {{ epoch: string, next_seq_num: number, streams: State[], next_start_after: string | null }} Page */
/** @typedef {{ epoch: string, next: number }} Position */

/**
 * @typedef {object} Consumer
 * @property {(query: Record<string, string>) => Promise<Page>} getPage Lists the watched streams, which a link cannot.
 * @property {() => Promise<{ urls: string[] }>} getLink
 * @property {() => void} [onReset] The states of all streams follow.
 * @property {(state: State) => void} onState States can repeat and arrive out of order.
 * @property {(connected: boolean, text: string) => void} onStatus
 */

const WAIT_SECONDS = 15;
const TIMEOUT_MS = 25_000;

/** @param {Consumer} consumer @returns {Promise<Position>} */
async function list({ getPage, onReset, onState }) {
  let page = await getPage({});
  const position = { epoch: page.epoch, next: page.next_seq_num };
  onReset?.();
  for (;;) {
    page.streams.forEach(onState);
    if (page.next_start_after === null) return position;
    page = await getPage({ start_after: page.next_start_after });
  }
}

/**
 * Advances the position. Returns when events may have been missed, and rejects if a request fails.
 * @param {string} url
 * @param {Position} position
 * @param {Consumer} consumer
 */
async function read(url, position, { getPage, onState, onStatus }) {
  // The first wait is short, so that the status does not lag.
  for (let wait = 1, tail = 0; ; wait = WAIT_SECONDS) {
    const options = { cache: /** @type {const} */ ("no-store"), signal: AbortSignal.timeout(TIMEOUT_MS) };
    const response = await fetch(`${url}&seq_num=${position.next}&wait=${wait}`, options);
    const { records, message } = await response.json();
    if ([410, 416].includes(response.status)) return;
    if (!response.ok) throw new Error(message);
    onStatus(true, `Connected to ${new URL(url).host}`);
    for (const record of records) {
      const event = JSON.parse(record.body);
      if (event.epoch !== position.epoch || record.seq_num !== position.next) return;
      position.next++;
      if (event.stream) onState(event);
    }
    if (records.length > 0) continue;
    // The events before that tail have expired.
    if (position.next < tail) return;
    // A restored watch may happen to end at the same position.
    const page = await getPage({ limit: "1" });
    if (page.epoch !== position.epoch || page.next_seq_num < position.next) return;
    tail = page.next_seq_num;
  }
}

/**
 * Delivers the state of every watched stream, then every change. After an error, it continues on the next node.
 * @param {Consumer} consumer
 */
export async function followWatch(consumer) {
  let position;
  for (let failures = 0; ; ) {
    try {
      position ??= await list(consumer);
      const { urls } = await consumer.getLink();
      await read(/** @type {string} */ (urls[failures % urls.length]), position, consumer);
      position = undefined;
    } catch (error) {
      failures++;
      consumer.onStatus(false, `Reconnecting: ${/** @type {Error} */ (error).message}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
}
