/**
 * The server refused a request, or no node answered in time. `code` and `reason` are those of the HTTP API. With the
 * code "unavailable", the request may have been applied.
 */
export class MillraceError extends Error {
  override name = "MillraceError";
  readonly code: string;
  readonly reason: string | undefined;

  constructor(message: string, code: string, reason?: string) {
    super(message);
    this.code = code;
    this.reason = reason;
  }
}

/** The stream is closed, and accepts no more values. */
export class Closed extends MillraceError {
  override name = "Closed";
}

/** The stream does not exist, or no longer has the records that a follower needs. */
export class Gone extends MillraceError {
  override name = "Gone";
}

/** Throw it in a handler to retry the job after `secs`, or at most an hour. That counts an attempt. */
export class Retry extends Error {
  override name = "Retry";
  readonly secs: number;

  constructor(secs: number) {
    super(`retry in ${secs} seconds`);
    this.secs = Math.ceil(Math.min(Math.max(secs, 0), 3600));
  }
}

/** It would fail every job, so the worker stops. */
export class WrongHandler extends TypeError {}

/** Awaits what a user's function has returned. */
export async function finished(result: unknown): Promise<void> {
  if (typeof Object(await result).next === "function") {
    throw new WrongHandler("the function returned a generator, which has not run; iterate over it");
  }
}
