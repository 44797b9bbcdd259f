/** Resolves after the delay, or as soon as the signal aborts. @param {number} ms @param {AbortSignal} signal */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(wake, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", wake);
    function wake() {
      clearTimeout(timer);
      signal.removeEventListener("abort", wake);
      resolve(undefined);
    }
  });
}

/** Waits before a retry. @param {number} failures @param {{ retryAfterMs: number }} error @param {AbortSignal} signal */
export function backOff(failures, error, signal) {
  const ms = Math.min(200 * 2 ** failures, 4000) * (0.75 + Math.random() / 2);
  return sleep(Math.max(ms, error.retryAfterMs), signal);
}

/**
 * Runs `step` at an interval while the tab is visible, and at once when it becomes visible. Steps never overlap.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} step
 */
export async function poll(ms, signal, step) {
  let wake = new AbortController();
  document.addEventListener("visibilitychange", () => wake.abort(), { signal });
  signal.addEventListener("abort", () => wake.abort());
  while (!signal.aborted) {
    await sleep(ms, wake.signal);
    wake = new AbortController();
    if (!signal.aborted && !document.hidden) await step();
  }
}
