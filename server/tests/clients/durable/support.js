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

/** Starts a "node" or a "cluster" for one test file. `origin` is that of the node, or of the cluster's frontend. */
export async function startCell(shape, args = [], auth = false) {
  const cell = new Cell();
  const env = { MILLRACE_DEFAULT_BASIN: BASIN, MILLRACE_LONG_POLL_TIMEOUT: "2s" };
  const options = { auth, args, env };
  afterAll(() => cell.stop());
  beforeEach(({ onTestFailed }) => {
    onTestFailed(() => console.error(cell.nodes.map((node) => node.log.slice(-2000)).join("\n---\n")));
  });
  try {
    await (shape === "cluster" ? cell.startCluster({ ...options, frontend: true }) : cell.startStandalone(options));
  } catch (error) {
    await cell.stop();
    throw error;
  }
  const origin = cell.nodes.at(-1).url;
  return { cell, origin, urlOf: (name) => `${origin}/v1/stream/${name}` };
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
