import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Api } from "./api.js";
import { Balancer } from "./balancer.js";
import { freeAddress } from "./ports.js";
import { ServerProcess } from "./process.js";

/**
 * `supervisor` is a command that runs the node, whose own command follows as its arguments.
 * @typedef {{ auth?: boolean, args?: string[], env?: Record<string, string>, supervisor?: string[] }} CellOptions
 */

/** Real nodes with the console on, behind a load balancer. */
export class Cell {
  /** @type {ServerProcess[]} Node N is at index N - 1. */
  nodes = [];
  balancer = new Balancer(this.nodes);
  rootToken = randomBytes(32).toString("hex");
  /** Uses the root token, and bypasses the balancer. */
  api = new Api(() => this.nodes.find((node) => node.running)?.url ?? this.url, this.rootToken);
  directory = mkdtempSync(join(tmpdir(), "millrace-browser."));

  /** The balancer's URL. */
  get url() {
    return this.balancer.url;
  }

  /** @param {CellOptions} [options] */
  async startStandalone(options) {
    await this.#add([], options);
    await this.balancer.start();
    await this.heal();
  }

  /**
   * Starts three nodes, configured like those of `millrace dev --nodes 3`.
   * @param {CellOptions & { frontend?: boolean }} [options] A frontend comes last in `nodes`.
   */
  async startCluster(options) {
    const addresses = [await freeAddress(), await freeAddress(), await freeAddress()];
    const shared = [
      "--cluster=browser",
      "--cluster-plain",
      `--peers=${addresses.map((address, index) => `${index + 1}=${address}`)}`,
      "--election-timeout=1s",
      "--store=none",
      "--express=disk://1,disk://2,disk://3",
    ];
    for (const [index, address] of addresses.entries()) {
      const own = [`--node-id=${index + 1}`, `--zone=zone-${index + 1}`, `--cluster-addr=${address}`];
      await this.#add([...shared, ...own], options);
    }
    if (options?.frontend) {
      await this.#add([...shared, "--role=frontend", `--cluster-addr=${await freeAddress()}`], options);
    }
    await this.balancer.start();
    await this.heal();
  }

  /** Starts the nodes that are down, and waits until all are ready. */
  async heal() {
    await Promise.all(this.nodes.map((node) => node.start()));
    for (const node of this.nodes) {
      const api = new Api(() => node.url, this.rootToken);
      await api.request("HEAD", "/readyz");
      await api.request("GET", "/v1/basins?limit=1");
    }
  }

  async stop() {
    this.balancer.stop();
    await Promise.all(this.nodes.map((node) => node.kill()));
    rmSync(this.directory, { recursive: true });
  }

  /**
   * @param {string[]} role
   * @param {CellOptions} options
   */
  async #add(role, { auth = true, args = [], env = {}, supervisor = [] } = {}) {
    const program = process.env.MILLRACE_BIN;
    if (!program) throw new Error("MILLRACE_BIN is not set: run these tests with dev/scripts/browser.sh");
    const data = join(this.directory, `node-${this.nodes.length + 1}`);
    const command = ["server", `--data-dir=${data}`, `--http-addr=${await freeAddress()}`, ...role, ...args];
    const tokens = auth && { MILLRACE_AUTH: "tokens", MILLRACE_ROOT_TOKEN_FILE: join(this.directory, "root-token") };
    if (tokens) writeFileSync(tokens.MILLRACE_ROOT_TOKEN_FILE, this.rootToken, { mode: 0o600 });
    const [first = program, ...rest] = [...supervisor, program, ...command];
    this.nodes.push(new ServerProcess(first, rest, { MILLRACE_CONSOLE: "true", ...tokens, ...env }));
  }
}
