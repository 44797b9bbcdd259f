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
  const extend = () => post(queue, "extend", { lease, lease_secs: queue.leaseSecs }).catch((why) => lost.abort(why));
  const timer = setInterval(extend, (queue.leaseSecs * 1000) / 3);
  try {
    await handle(job, lost.signal);
  } catch (error) {
    console.warn(`failed to handle ${job.stream}: ${error}`);
    // The cut is between characters, because the server refuses half of one.
    await post(queue, "fail", { lease, error: [...String(error)].slice(0, 200).join("") });
    return;
  } finally {
    clearInterval(timer);
  }
  await post(queue, "ack", { lease, next });
}

/** Rejects if the server refuses the request, or has not answered for as long as a lease. */
async function post(queue: Required<Queue>, action: string, body: Record<string, string | number>): Promise<string> {
  const deadline = Date.now() + queue.leaseSecs * 1000;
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
      signal: AbortSignal.timeout((Number(body.wait ?? 0) + 10) * 1000),
    })
      .then(async (response) => [response.status, await response.text()] as const)
      .catch((error) => [503, String(error.cause ?? error)] as const);
    if (status < 300) return text;
    const isTemporary = status >= 500 || status === 408 || status === 429;
    if (!isTemporary || Date.now() > deadline) throw new Error(`failed to ${action}: ${text}`);
    if (attempt === 0) console.warn(`failed to ${action} at ${queue.url}, retrying: ${text}`);
    await sleep(500);
  }
}
