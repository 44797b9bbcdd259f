#!/usr/bin/env node
// `npx millrace`: runs the program for this machine, and passes on signals and its exit status.

import { type ChildProcess, spawn } from "node:child_process";
import { constants } from "node:os";
import { program } from "./index.js";

/** npm and other launchers pass on a signal that this process has already received with its group. */
const ECHO_MS = 250;

function fail(error: unknown) {
  console.error(`millrace: ${error instanceof Error ? error.message : error}`);
  process.exit(1);
}

/**
 * Node.js does not say whether a signal was sent to the whole process group, but an idle member of the group dies of
 * it. Starts one, and returns a function that ends it and resolves to the signal that had killed it, if any.
 */
function watchGroup(): () => Promise<NodeJS.Signals | null> {
  const idle = spawn("cat", { stdio: ["pipe", "ignore", "ignore"] });
  const ended = new Promise<NodeJS.Signals | null>((resolve) => {
    idle.on("exit", (_, signal) => resolve(signal)).on("error", () => resolve(null));
  });
  return () => {
    idle.stdin.destroy();
    return ended;
  };
}

/** Leaves out signals that reach the child anyway, such as Ctrl-C. A second one would abort its clean shutdown. */
function forwardSignals(child: () => ChildProcess): void {
  let groupSignal = watchGroup();
  let handled = Promise.resolve();
  const quietUntil = new Map<NodeJS.Signals | null, number>();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.on(signal, () => {
      const [killedBy, now] = [groupSignal(), performance.now()];
      groupSignal = watchGroup();
      handled = handled.then(async () => {
        quietUntil.set(await killedBy, performance.now() + ECHO_MS);
        if (now >= (quietUntil.get(signal) ?? 0)) child().kill(signal);
      });
    });
  }
}

try {
  forwardSignals(() => child);
  const child = spawn(program(), process.argv.slice(2), { stdio: "inherit" });
  child.on("error", fail);
  child.on("exit", (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
} catch (error) {
  fail(error);
}
