// What the package uses of Node.js's `process`. Browsers have none.

type Process = {
  pid: number;
  env?: Record<string, string | undefined>;
  on?(signal: "SIGTERM", listener: () => void): void;
  off(signal: "SIGTERM", listener: () => void): void;
  listenerCount(signal: "SIGTERM"): number;
  kill(pid: number, signal: "SIGTERM"): void;
};

const { process } = globalThis as { process?: Process };
/** For the program's own cleanup, after its last worker has stopped. */
const EXIT_DELAY_MS = 5000;

export const env = (name: string): string | undefined => process?.env?.[name]?.trim() || undefined;

/** Returns the function that stops listening. If the signal would have ended the process, it still does, later. */
export function atSigterm(stop: () => void): () => void {
  let isReceived = false;
  const listener = () => {
    isReceived = true;
    stop();
  };
  if (!process?.on) return () => {};
  process.on("SIGTERM", listener);
  return () => {
    process.off("SIGTERM", listener);
    if (!isReceived || process.listenerCount("SIGTERM") > 0) return;
    Object(setTimeout(() => process.kill(process.pid, "SIGTERM"), EXIT_DELAY_MS)).unref?.();
  };
}
