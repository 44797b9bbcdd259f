// A queue's worker: it claims jobs, extends their leases while the handler runs, and reports the results.

import { finished, MillraceError, Retry, WrongHandler } from "./errors.ts";
import { type Http, positive, warn } from "./http.ts";
import { type Claimed, createJob, type Job, type Requests } from "./job.ts";
import { atSigterm, EXIT_DELAY_MS, isTerminating } from "./process.ts";
import { type Json, sleep, within } from "./response.ts";

export type Handler<T = Json> = (job: Job<T>) => Promise<unknown>;

export type WorkOptions = {
  /** Streams to handle at once. Default: 10. */
  concurrency?: number | undefined;
  /** A job fails after this long. Default: 3,600. */
  timeoutSecs?: number | undefined;
  /** How long a dead worker's streams wait at most. Default: 30. */
  leaseSecs?: number | undefined;
  /** Names this worker in `millrace show`. */
  label?: string | undefined;
  /** Stops the worker, as SIGTERM does. */
  signal?: AbortSignal | undefined;
};

/** Each waiting claim counts as a session. */
const CLAIMS_MAX = 8;
const CLAIM_WAIT_SECS = 10;
/** For a job that is on its way when the worker stops. */
const CLAIM_GRACE_MS = 500;
/** Kubernetes kills a process 30 seconds after SIGTERM. */
const STOP_GRACE_MS = 25_000;
const LAST_REPORT_MS = 3000;
/** Even an expired lease is valid until a claim has ended it. */
const REPORT_MS = 300_000;
const LEASE_SECS_MAX = 3600;
const TICK_MS = 250;

type JobControllers = Record<"handler" | "report", AbortController>;

class LeaseLost extends Error {}
class Stopped extends Error {}

export class Worker<T> {
  readonly #http: Http;
  readonly #path: string;
  readonly #handler: Handler<T>;
  readonly #options: { concurrency: number; timeoutSecs: number; leaseSecs: number } & WorkOptions;
  readonly #jobs = new Map<Promise<void>, JobControllers>();
  readonly #stopping = new AbortController();
  readonly #waitingForSlot: (() => void)[] = [];
  /** By claims and jobs. */
  #slotsTaken = 0;
  #error: unknown;
  #lastTick = performance.now();
  #blocked = { leaseSecs: 0, until: 0 };

  constructor(http: Http, queue: string, handler: Handler<T>, options: WorkOptions) {
    if (typeof handler !== "function" || String(Object(handler)[Symbol.toStringTag]).includes("Generator")) {
      throw new WrongHandler("the handler must be an async function without `yield`");
    }
    const { concurrency = 10, timeoutSecs = 3600, leaseSecs = 30 } = options;
    this.#http = http;
    this.#path = http.s2(queue);
    this.#handler = handler;
    this.#options = {
      ...options,
      concurrency: positive("concurrency", concurrency),
      timeoutSecs: positive("timeoutSecs", timeoutSecs, { integer: false }),
      leaseSecs: positive("leaseSecs", leaseSecs, { most: LEASE_SECS_MAX }),
    };
  }

  async run(): Promise<void> {
    const { signal, concurrency } = this.#options;
    if (signal?.aborted) return;
    // A loop that restarts the worker must not claim more jobs.
    if (isTerminating) return sleep(EXIT_DELAY_MS);
    const stop = () => this.#stopping.abort();
    const stopped = new Promise((resolve) => this.#stopping.signal.addEventListener("abort", resolve));
    signal?.addEventListener("abort", stop);
    const stopListening = atSigterm(stop);
    const ticker = setInterval(() => this.#noticeBlocking(), TICK_MS);
    const claims = new AbortController();
    const claimers = Array.from({ length: Math.min(concurrency, CLAIMS_MAX) }, (_, number) =>
      this.#claimJobs(number, claims.signal),
    );

    await stopped;
    for (const wake of this.#waitingForSlot) wake();
    const timers = [
      setTimeout(() => claims.abort(), CLAIM_GRACE_MS),
      setTimeout(() => {
        for (const job of this.#jobs.values()) job.handler.abort(new Stopped("the worker stopped"));
      }, STOP_GRACE_MS),
      setTimeout(() => {
        for (const job of this.#jobs.values()) job.report.abort();
      }, STOP_GRACE_MS + LAST_REPORT_MS),
    ];
    await Promise.all(claimers);
    await Promise.all(this.#jobs.keys());
    timers.forEach(clearTimeout);
    clearInterval(ticker);
    stopListening();
    signal?.removeEventListener("abort", stop);
    if (this.#error) throw this.#error;
  }

  #stopWith(error: unknown): void {
    this.#error ??= error;
    this.#stopping.abort();
  }

  /** No lease is extended while the event loop is blocked. If that happened in every attempt, all streams would be parked. */
  #noticeBlocking(): void {
    const [now, blockedMs] = [performance.now(), performance.now() - this.#lastTick];
    this.#lastTick = now;
    if (blockedMs < this.#options.leaseSecs * 500) return;
    const leaseSecs = Math.min(Math.max(Math.ceil((3 * blockedMs) / 1000), this.#leaseSecs()), LEASE_SECS_MAX);
    // Not for ever, because the process may only have been suspended.
    this.#blocked = { leaseSecs, until: now + 20 * blockedMs };
    warn(`the event loop was blocked for ${Math.round(blockedMs)} ms, so leases last ${leaseSecs} seconds for a while`);
  }

  #leaseSecs(): number {
    return performance.now() < this.#blocked.until ? this.#blocked.leaseSecs : this.#options.leaseSecs;
  }

  #freeSlot(): void {
    this.#slotsTaken--;
    this.#waitingForSlot.shift()?.();
  }

  /** The claims wait at different nodes, so that one that hangs does not idle the worker. */
  async #claimJobs(first: number, signal: AbortSignal): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      if (this.#slotsTaken >= this.#options.concurrency) {
        await new Promise<void>((resolve) => this.#waitingForSlot.push(resolve));
        continue;
      }
      this.#slotsTaken++;
      this.#noticeBlocking();
      const leaseSecs = this.#leaseSecs();
      try {
        const { body, endpoint } = await this.#http.request("POST", `${this.#path}/claim`, {
          body: { wait: CLAIM_WAIT_SECS, lease_secs: leaseSecs, worker: this.#options.label },
          headers: { "s2-format": "base64" },
          ...{ timeoutMs: Infinity, waitMs: CLAIM_WAIT_SECS * 1000, first, signal },
        });
        first = this.#http.endpoints.indexOf(endpoint);
        if (body) {
          const controllers = { handler: new AbortController(), report: new AbortController() };
          const job = this.#runJob(body, leaseSecs, controllers).finally(() => {
            this.#jobs.delete(job);
            this.#freeSlot();
          });
          this.#jobs.set(job, controllers);
          continue;
        }
        // A stopping node answers at once.
        await sleep(50);
      } catch (error) {
        if (signal.aborted) return;
        // The server has counted that one as a single stream's failure, which anyone who may append can cause.
        if (!(error instanceof MillraceError && error.code === "decryption_failed")) return this.#stopWith(error);
        warn(error.message);
      }
      this.#freeSlot();
    }
  }

  #post(action: string, body: object, options: { signal: AbortSignal; timeoutMs?: number }) {
    return this.#http.request("POST", `${this.#path}/${action}`, { body, ...options });
  }

  /** Rejects when the lease is lost, or may have expired. */
  async #keepLease(lease: string, secs: number, signal: AbortSignal): Promise<never> {
    for (let renewed = performance.now(); ; ) {
      await sleep(renewed + (secs * 1000) / 3 - performance.now(), signal);
      const timeoutMs = renewed + secs * 1000 - performance.now();
      if (timeoutMs <= 0) throw new Error("the process was blocked or suspended");
      renewed = performance.now();
      await this.#post("extend", { lease, lease_secs: secs }, { signal, timeoutMs });
    }
  }

  async #callHandler(job: Job<T>, requests: Requests): Promise<void> {
    const handling = this.#handler(job);
    if (typeof handling?.then !== "function") {
      throw new WrongHandler("the handler must return a promise; make it async, and await its work");
    }
    await finished(handling);
    // The handler has not awaited these.
    await Promise.all(requests.openWriters);
  }

  /** Never rejects. */
  async #runJob(claimed: Claimed, leaseSecs: number, controllers: JobControllers): Promise<void> {
    const ended = controllers.handler;
    const [{ lease, next, attempt }, { signal }, name] = [claimed, ended, JSON.stringify(claimed.stream)];
    if (claimed.skipped > 0) warn(`${name}: skipped ${claimed.skipped} records that were already removed`);
    const requests: Requests = { openWriters: new Set() };
    const confirm = () => this.#post("extend", { lease, lease_secs: leaseSecs }, { signal });
    const report = (action: string, fields: object) =>
      this.#post(action, { lease, ...fields }, { signal: controllers.report.signal, timeoutMs: REPORT_MS });
    const fail = (why: string, cause?: unknown, secs?: number) => {
      warn(`${name}: attempt ${attempt} failed:`, cause ?? why);
      // A server without alarms refuses the delay.
      return report("fail", { error: why, retry_secs: claimed.now === undefined ? undefined : secs });
    };

    this.#keepLease(lease, leaseSecs, signal).catch((error) => ended.abort(new LeaseLost(error.message)));
    const timedOut = new Error("the handler timed out");
    sleep(this.#options.timeoutSecs * 1000, signal).then(
      () => ended.abort(timedOut),
      () => {},
    );
    const failure = await within(Infinity, signal, () =>
      this.#callHandler(createJob(this.#http, claimed, requests, { signal, confirm }), requests),
    ).then(
      () => undefined,
      (error: unknown) => ({ error }),
    );
    ended.abort(new Error("the job has ended"));

    try {
      if (!failure) {
        await report("ack", { next, alarm_at: requests.alarmAt }).catch((error) => {
          const isAlarm =
            requests.alarmAt !== undefined && ["invalid", "bad_json", "not_implemented"].includes(error.code);
          return isAlarm ? fail("the handler set an invalid alarm", error) : Promise.reject(error);
        });
        return;
      }
      const { error } = failure;
      if (error instanceof WrongHandler) this.#stopWith(error);
      if (error instanceof LeaseLost) warn(`${name}: lost the lease, and aborted the handler: ${error.message}`);
      else if (error instanceof Stopped) await fail(error.message, undefined, 0);
      else if (error === timedOut) await fail(timedOut.message);
      else if (error instanceof Retry) await fail("Retry", undefined, error.secs);
      // Not the message, which may quote a record: the server stores this text where erasure does not reach it.
      else await fail(error instanceof Error ? error.constructor.name : "Error", error);
    } catch (error) {
      warn(`${name}: could not confirm the job's result, so it may be delivered again: ${error}`);
    }
  }
}
