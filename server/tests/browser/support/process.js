import { spawn } from "node:child_process";

const LOG_CHARS = 200_000;

/** A child process that prints `listening URL` when it is ready. */
export class ServerProcess {
  url = "";
  /** The end of its output, over all starts. */
  log = "";
  /** @type {import("node:child_process").ChildProcess | undefined} */
  #child;

  /**
   * @param {string} program
   * @param {string[]} args
   * @param {Record<string, string>} env Its whole environment: no settings or credentials are inherited.
   */
  constructor(program, args, env) {
    this.program = program;
    this.args = args;
    this.env = env;
  }

  get running() {
    return this.#child !== undefined;
  }

  /** Starts the process unless it is running, and waits until it listens. */
  async start() {
    if (this.#child) return;
    const child = spawn(this.program, this.args, { env: this.env, stdio: ["ignore", "pipe", "pipe"] });
    this.#child = child;
    const kill = () => child.kill("SIGKILL");
    process.once("exit", kill);
    const earlier = this.log;
    let output = "";
    this.url = await new Promise((resolve, reject) => {
      for (const pipe of [child.stdout, child.stderr]) {
        pipe.setEncoding("utf8").on("data", (text) => {
          output = (output + text).slice(-LOG_CHARS);
          this.log = (earlier + output).slice(-LOG_CHARS);
          const listening = /^listening (\S+)\n/m.exec(output);
          if (listening?.[1]) resolve(listening[1]);
        });
      }
      child.on("error", reject);
      child.on("close", (status, signal) => {
        this.#child = undefined;
        process.off("exit", kill);
        reject(new Error(`${this.program} exited (${status ?? signal}):\n${output}`));
      });
    });
  }

  /** @param {NodeJS.Signals} signal */
  signal(signal) {
    this.#child?.kill(signal);
  }

  /**
   * Sends the signal and waits for the exit.
   * @param {NodeJS.Signals} signal
   */
  async kill(signal = "SIGKILL") {
    const child = this.#child;
    if (child) await new Promise((resolve) => child.once("close", resolve).kill(signal));
  }
}
