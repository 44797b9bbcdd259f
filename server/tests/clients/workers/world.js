// What one scenario works with: a basin with the queue `jobs`, and workers of one kind.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { streamPath } from "../../browser/support/api.js";
import { startProxy } from "./proxy.js";

const { MILLRACE_BIN, PYTHON, RUST_WORKER } = process.env;
const here = (file) => join(import.meta.dirname, file);
/** It only detects hangs. */
const PATIENCE_MS = 120_000;

export const KEY = `${"A".repeat(43)}=`;
export const PACKAGES = ["python", "typescript"];
export const LIBRARIES = ["rust", ...PACKAGES];

export const COMMANDS = {
  rust: () => [RUST_WORKER],
  command: ({ BASIN, LEASE, TIMEOUT, MILLRACE_ENDPOINTS, HANDLER }) => [
    ...[MILLRACE_BIN, "work", `${BASIN}/jobs`, `--url=${MILLRACE_ENDPOINTS}`, "--jobs=2"],
    ...[`--lease=${LEASE}s`, `--timeout=${TIMEOUT}s`, "--", HANDLER ?? PYTHON, here("program.py")],
  ],
  python: () => [PYTHON, here("worker.py")],
  typescript: () => [process.execPath, here("worker.js")],
};

export async function until(what, condition) {
  for (const deadline = Date.now() + PATIENCE_MS; Date.now() < deadline; await sleep(50)) {
    const found = await condition();
    if (found) return found;
  }
  assert.fail(`timed out waiting until ${what}`);
}

class Child {
  output = "";
  /** Its status or signal, once it has ended. */
  exit;

  constructor([program, ...args], env) {
    this.process = spawn(program, args, { env }).on("close", (status, signal) => {
      this.exit = { status: status ?? signal };
    });
    for (const pipe of [this.process.stdout, this.process.stderr]) {
      pipe.setEncoding("utf8").on("data", (text) => {
        this.output += text;
      });
    }
  }

  /** What follows `word` in the whole lines that start with it. */
  lines(word) {
    return [...this.output.matchAll(new RegExp(`^${word} (.*)\n`, "gm"))].map((it) => it[1]);
  }

  printed(pattern) {
    return until(`it prints ${pattern}`, () => this.output.match(pattern));
  }

  async exited() {
    return (await until("it exits", () => this.exit)).status;
  }

  /** With CALLS=1, calls a method of the package's client. Options have TypeScript's names. */
  async call(name, args, options = {}) {
    const index = this.lines("result").length;
    this.process.stdin.write(`${JSON.stringify([name, args, options])}\n`);
    const { value, error } = JSON.parse(await until(`${name} returns`, () => this.lines("result")[index]));
    if (error) throw new Error(error);
    return value;
  }
}

export class World {
  children = [];
  #cleanups = [];

  constructor(kind, cell) {
    Object.assign(this, { kind, cell, api: cell.api });
  }

  async setUp(config) {
    this.basin = await this.api.createBasin({ create_stream_on_append: true, ...config });
    this.headers = config?.stream_cipher ? { "s2-encryption-key": KEY } : {};
    await this.request("POST", "/v1/streams", { stream: "jobs", queue: { prefix: "in/" } });
  }

  async tearDown() {
    for (const child of this.children) child.process.kill("SIGKILL");
    for (const cleanup of this.#cleanups) await cleanup();
  }

  request(method, path, body, headers) {
    return this.api.request(method, path, { basin: this.basin, body, headers: { ...this.headers, ...headers } });
  }

  /** A request of the Durable Streams protocol. */
  durable(method, name, body, headers) {
    const path = `/b/${this.basin}/v1/stream/${name}`;
    return this.request(method, path, body, { "content-type": "application/json", ...headers });
  }

  command(name, command, body = "") {
    const records = [{ headers: [["", command].map(btoa)], body: btoa(body) }];
    return this.request("POST", `${streamPath(name)}/records`, { records }, { "s2-format": "base64" });
  }

  /** Appends a record to `in/NAME`, with an action for each attempt. Its header is not UTF-8. */
  ask(actions, name = "a") {
    const records = [{ headers: [["binary", "\xff"].map(btoa)], body: btoa(JSON.stringify(actions)) }];
    return this.request("POST", `${streamPath(`in/${name}`)}/records`, { records }, { "s2-format": "base64" });
  }

  async rows() {
    return (await this.request("GET", "/v1/streams/jobs/watched")).streams;
  }

  /** Waits until the queue's row of the first stream meets the condition. */
  row(condition = () => true) {
    return until(`the row has ${condition}`, async () => (await this.rows()).slice(0, 1).find(condition));
  }

  acknowledged(next = 1) {
    return this.row((it) => it.next === next);
  }

  async seek(next) {
    const body = { streams: [{ stream: "in/a", next }], force: true };
    assert.deepEqual(await this.request("POST", "/v1/streams/jobs/seek", body), { refused: [] });
  }

  async proxy() {
    const proxy = await startProxy(this.cell.nodes[0].url, { isGrpc: this.kind === "rust" });
    this.#cleanups.push(proxy.stop);
    return proxy;
  }

  start(more = {}) {
    const env = {
      ...{ BASIN: this.basin, LEASE: "30", TIMEOUT: "600" },
      ...{ MILLRACE_ENDPOINTS: this.cell.nodes[0].url, S2_ACCESS_TOKEN: this.api.token },
      ...{ PYTHONPATH: here("../../../../packages/python"), PYTHONUNBUFFERED: "1", PYTHONDONTWRITEBYTECODE: "1" },
      ...more,
    };
    const child = new Child(COMMANDS[this.kind](env), env);
    this.children.push(child);
    return child;
  }
}
