// Reads the settings and starts the backend. README.md lists them.
import { once } from "node:events";
import { pathToFileURL } from "node:url";
import { S2Error } from "@s2-dev/streamstore";
import { Chats, PREFIX, QUESTIONS, QUEUE, WATCH } from "./chats.js";
import { Cluster } from "./cluster.js";
import { createChatServer } from "./server.js";
import { work } from "./worker.js";

const { env } = process;

/**
 * @param {string} name
 * @param {{ initial: number, min: number, max: number }} range
 */
function integer(name, { initial, min, max }) {
  const value = Number(env[name] || initial);
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw new Error(`${name} must be an integer from ${min} to ${max}`);
}

/** @param {string} text */
function origin(text) {
  if (/^https?:\/\/[^/]+\/?$/.test(text.trim()) && URL.canParse(text)) return new URL(text).origin;
  throw new Error(`CHAT_ENDPOINTS must list URLs such as http://127.0.0.1:8080, got "${text}"`);
}

try {
  const endpoints = (env.CHAT_ENDPOINTS || "http://127.0.0.1:8080").split(",").map(origin);
  const port = integer("PORT", { initial: 3000, min: 0, max: 65_535 });
  const linkSeconds = integer("CHAT_LINK_SECONDS", { initial: 600, min: 2, max: 86_400 });
  const leaseSeconds = integer("CHAT_LEASE_SECONDS", { initial: 30, min: 3, max: 3600 });
  const generator = await import(env.CHAT_GENERATOR ? pathToFileURL(env.CHAT_GENERATOR).href : "./generator.js");
  if (typeof generator.default !== "function")
    throw new Error("the default export of CHAT_GENERATOR must be a function");

  // Any token works while authentication is off.
  const cluster = new Cluster(endpoints, env.S2_ACCESS_TOKEN || "local", env.CHAT_BASIN || "chat-example");
  await cluster.createBasin();
  await cluster.create("watch", WATCH, PREFIX);
  await cluster.create("queue", QUEUE, QUESTIONS);

  const server = createChatServer(new Chats(cluster, linkSeconds));
  await once(server.listen(port, "127.0.0.1"), "listening");
  work(cluster, generator.default, leaseSeconds);
  console.log(`listening http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
} catch (error) {
  console.error(`Failed to start: ${error instanceof Error ? error.message : error}`);
  if (error instanceof S2Error && [401, 403].includes(error.status)) console.error("Check S2_ACCESS_TOKEN.");
  process.exit(1);
}
