// A queue's worker that extends its leases. It needs no packages. See docs/guides/queues.md.

import { setTimeout as sleep } from "node:timers/promises";

export type Queue = {
  url: string;
  basin: string;
  name: string;
  token?: string;
  leaseSecs?: number;
  /** Use "base64" for headers and bodies that are not UTF-8. */
  format?: "raw" | "base64";
};
export type Job = {
  stream: string;
  tag: string;
  records: { seq_num: number; timestamp: number; headers?: [string, string][]; body?: string }[];
  next: number;
  lease: string;
  attempt: number;
  skipped: number;
  closed: boolean;
};
/** `lost` aborts if the job may have gone to another worker. */
export type Handler = (job: Job, lost: AbortSignal) => Promise<void>;

/** Handles one job at a time, for ever. */
export async function work(options: Queue, handle: Handler): Promise<never> {
  const queue = { token: "local", leaseSecs: 30, format: "raw" as const, ...options };
  for (;;) {
    try {
      const claimed = await post(queue, "claim", { wait: 20, lease_secs: queue.leaseSecs });
      if (claimed) await run(queue, JSON.parse(claimed), handle);
    } catch (error) {
      console.warn(String(error));
      await sleep(1000);
    }
  }
}

async function run(queue: Required<Queue>, job: Job, handle: Handler): Promise<void> {
  const [{ lease, next }, lost] = [job, new AbortController()];
  const [leaseMs, done] = [queue.leaseSecs * 1000, new AbortController()];
  const keepLease = async () => {
    for (let renewed = Date.now(); ; ) {
      await sleep(Math.max(renewed + leaseMs / 3 - Date.now(), 0), undefined, { signal: done.signal });
      const sent = Date.now();
      await post(queue, "extend", { lease, lease_secs: queue.leaseSecs }, renewed + leaseMs);
      renewed = sent;
    }
  };
  keepLease().catch((why) => done.signal.aborted || lost.abort(why));
  try {
    await handle(job, lost.signal);
  } catch (error) {
    console.warn(`failed to handle ${job.stream}: ${error}`);
    // Not the message, which may quote a record: the server keeps this text, unencrypted.
    await post(queue, "fail", { lease, error: error instanceof Error ? error.name : "Error" });
    return;
  } finally {
    done.abort();
  }
  await post(queue, "ack", { lease, next });
}

/** Retries for five minutes by default, because even an expired lease is valid until a claim ends it. */
async function post(
  queue: Required<Queue>,
  action: string,
  body: Record<string, string | number>,
  deadline = Date.now() + 300_000,
): Promise<string> {
  // A node that hangs must leave time to try another.
  let limitSecs = "wait" in body ? Number(body.wait) + 10 : Math.min(Math.max(queue.leaseSecs / 5, 3), 10);
  const url = `${queue.url.replace(/\/+$/, "")}/v1/streams/${encodeURIComponent(queue.name)}/${action}`;
  for (let attempt = 0; ; attempt++) {
    const [status, text] = await fetch(url, {
      method: "POST",
      headers: {
        authorization: `Bearer ${queue.token}`,
        "s2-basin": queue.basin,
        "s2-format": queue.format,
        "content-type": "application/json",
      },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(Math.ceil(Math.max(Math.min(limitSecs * 1000, deadline - Date.now()), 1))),
    })
      .then(async (response) => [response.status, await response.text()] as const)
      .catch((error) => [error.name === "TimeoutError" ? 504 : 503, String(error.cause ?? error)] as const);
    if (status < 300) return text;
    // It may only be slow.
    if (status === 504) limitSecs *= 1.5;
    const isTemporary = status >= 500 || status === 408 || status === 429;
    if (!isTemporary || Date.now() + 500 > deadline) throw new Error(`failed to ${action}: ${text}`);
    if (attempt === 0) console.warn(`failed to ${action} at ${queue.url}, retrying: ${text}`);
    await sleep(500);
  }
}
