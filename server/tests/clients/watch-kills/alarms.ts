// Alarms beside the other load. Each is set only once, by the job for its record, so that a lost one stays lost.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Cell } from "../../browser/support/cell.js";
import { append, BASIN } from "./writer.ts";

const WORKERS = 8;
/** Many alarms are pending during a fault, and some fall due in it. */
const AHEAD_MS_MAX = 30_000;
/** The cluster's time is an upper bound, and so a little ahead of the machine's. */
const CLOCK_ERROR_MS = 250;

type Job = { stream: string; records: unknown[]; lease: string; next: number; now: number; alarm_at?: number };

export class Alarms {
  /** By stream. `null` until its record is delivered. */
  readonly pending = new Map<string, number | null>();
  /** How long after its time each alarm was claimed. */
  readonly delaysMs: number[] = [];
  readonly #cell: Cell;
  #count = 0;

  constructor(cell: Cell) {
    this.#cell = cell;
  }

  async start(): Promise<void> {
    const body = { stream: "alarms", queue: { prefix: "a/" } };
    await this.#cell.api.request("POST", "/v1/streams", { basin: BASIN, body, headers: { "s2-request-token": "a" } });
    for (let worker = 0; worker < WORKERS; worker++) void this.#work(worker);
  }

  async add(count: number): Promise<void> {
    const names = Array.from({ length: count }, () => `a/${this.#count++}`);
    for (const name of names) this.pending.set(name, null);
    await Promise.all(names.map((name) => append(this.#cell, name, 0)));
  }

  async #work(worker: number): Promise<never> {
    for (;;) {
      const job: Job | null = await this.#post(worker, "claim", { wait: 5, lease_secs: 5 });
      // Now and then, the worker dies.
      if (!job || Math.random() < 0.02) continue;
      const [ack, time] = [{ lease: job.lease, next: job.next }, this.pending.get(job.stream)];
      if (job.records.length > 0) {
        const alarm_at = time ?? job.now + Math.floor(Math.random() * AHEAD_MS_MAX);
        this.pending.set(job.stream, alarm_at);
        await this.#post(worker, "ack", { ...ack, alarm_at });
        continue;
      }
      const due = Math.max(time ?? 0, job.alarm_at ?? Infinity);
      assert.ok(job.now >= due && Date.now() + CLOCK_ERROR_MS >= due, `early alarm: ${JSON.stringify(job)}`);
      if (this.pending.delete(job.stream)) this.delaysMs.push(job.now - due);
      await this.#post(worker, "ack", ack);
    }
  }

  /** One attempt. After a failure, the lease expires and the job comes again. */
  async #post(worker: number, action: string, body: object): Promise<Job | null> {
    const text = await fetch(`${this.#cell.nodes[worker % 3]?.url}/v1/streams/alarms/${action}`, {
      method: "POST",
      headers: { "s2-basin": BASIN, "content-type": "application/json" },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(10_000),
    })
      .then((response) => (response.ok ? response.text() : Promise.reject(response.status)))
      .catch(() => sleep(200, ""));
    return text ? JSON.parse(text) : null;
  }
}
