import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { DurableStream, IdempotentProducer } from "@durable-streams/client";
import { afterAll, beforeEach, expect, vi } from "vitest";
import { Cell } from "../../browser/support/cell.js";

export const BASIN = "durable-streams";
export const MIB = 1024 * 1024;
/** Whether to run the tests that CI leaves out. */
export const FULL = Boolean(process.env.FULL);

export const run = promisify(execFile);
/** @param {string[]} args */
export const python = (...args) =>
  run(process.env.PYTHON, [`${import.meta.dirname}/client.py`, ...args], { maxBuffer: 64 * MIB });
export const eventually = (check) => vi.waitFor(check, { timeout: 60_000, interval: 20 });

/**
 * Starts nodes for one file or suite. `origin` is that of the last one.
 * @param {"node" | "supervised node" | "three nodes" | "cluster"} shape A cluster is three nodes and a frontend.
 */
export async function startCell(shape, args = [], auth = false) {
  const cell = new Cell();
  const env = { MILLRACE_DEFAULT_BASIN: BASIN, MILLRACE_LONG_POLL_TIMEOUT: "2s" };
  const supervisor = shape === "supervised node" ? [process.env.PYTHON, `${import.meta.dirname}/supervisor.py`] : [];
  const options = { auth, args, env, supervisor, frontend: shape === "cluster" };
  afterAll(() => cell.stop());
  beforeEach(({ onTestFailed }) => {
    onTestFailed(() => console.error(cell.nodes.map((node) => node.log.slice(-2000)).join("\n---\n")));
  });
  try {
    await (["cluster", "three nodes"].includes(shape) ? cell.startCluster(options) : cell.startStandalone(options));
  } catch (error) {
    await cell.stop();
    throw error;
  }
  const origin = cell.nodes.at(-1).url;
  return { cell, origin, urlOf: (name) => `${origin}/v1/stream/${name}` };
}

/** Runs `millrace cluster …` against the first node, and returns its JSON. */
export async function clusterCommand(cell, ...words) {
  const { program, args } = cell.nodes[0];
  const connection = args
    .filter((flag) => flag.startsWith("--cluster"))
    .map((flag) => flag.replace("--cluster-addr", "--node"));
  return JSON.parse((await run(program, ["cluster", ...words, ...connection, "--json"], { env: {} })).stdout);
}

/** Creates a JSON stream, and writes the messages through a producer, which then closes it. */
export async function produce(url, messages, options = {}) {
  const handle = await DurableStream.create({ url, contentType: "application/json" });
  // flush() does not report them.
  const errors = [];
  const producer = new IdempotentProducer(handle, "writer", { ...options, onError: (error) => errors.push(error) });
  for await (const message of messages) producer.append(JSON.stringify(message));
  await producer.flush();
  expect(errors).toEqual([]);
  await producer.close();
}
