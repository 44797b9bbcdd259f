// What the package uses of Node.js's `process`. Browsers have none.

type Process = {
  pid: number;
  env?: Record<string, string | undefined>;
  prependListener?(signal: "SIGTERM", listener: () => void): void;
  off(signal: "SIGTERM", listener: () => void): void;
  listenerCount(signal: "SIGTERM"): number;
  kill(pid: number, signal: "SIGTERM"): void;
  exit(status: number): void;
};

const { process } = globalThis as { process?: Process };
/** For the program's own cleanup, after its last worker has stopped. */
export const EXIT_DELAY_MS = 5000;
export let isTerminating = false;
let [workers, mustExit] = [0, false];

export const env = (name: string): string | undefined => process?.env?.[name]?.trim() || undefined;

/** Returns the function that stops listening. If the signal would have ended the process, it still does, later. */
export function atSigterm(stop: () => void): () => void {
  const listener = () => {
    if (!isTerminating) mustExit = process?.listenerCount("SIGTERM") === workers;
    isTerminating = true;
    stop();
  };
  if (!process?.prependListener) return () => {};
  // In front, because a listener of `once` is removed before it is called.
  process.prependListener("SIGTERM", listener);
  workers++;
  return () => {
    process.off("SIGTERM", listener);
    if (--workers > 0 || !mustExit) return;
    const exit = () => {
      process.kill(process.pid, "SIGTERM");
      // Process 1 ignores that.
      process.exit(143);
    };
    Object(setTimeout(exit, EXIT_DELAY_MS)).unref?.();
  };
}
