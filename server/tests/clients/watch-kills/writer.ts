// The load generator's appends. It uses node:http, which needs less CPU than fetch.

import { Agent, request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { streamPath } from "../../browser/support/api.js";
import type { Cell } from "../../browser/support/cell.js";

export const BASIN = "watch-kills";
const RETRY_MS = 120_000;
const agent = new Agent({ keepAlive: true, maxFreeSockets: 1000 });

export const recordBody = (name: string, seqNum: number): string => `${name} ${seqNum}`;

/** Appends one record exactly once, through any running node. */
export async function append(cell: Cell, name: string, seqNum: number): Promise<void> {
  const body = JSON.stringify({ records: [{ body: recordBody(name, seqNum) }], match_seq_num: seqNum });
  const deadline = Date.now() + RETRY_MS;
  for (let attempt = 0; ; attempt++) {
    const running = cell.nodes.filter((node) => node.running);
    const url = running[Math.floor(Math.random() * running.length)]?.url ?? cell.url;
    const [status, text] = await post(`${url}${streamPath(name)}/records`, body);
    if (status === 200 || (status === 412 && attempt > 0 && JSON.parse(text).seq_num_mismatch === seqNum + 1)) return;
    const temporary = [0, 408, 429].includes(status) || status >= 500;
    if (!temporary || Date.now() > deadline) throw new Error(`failed to append to ${name}: ${status} ${text}`);
    await sleep(500 + 1000 * Math.random());
  }
}

/** The status is 0 if the connection failed. */
function post(url: string, body: string): Promise<[number, string]> {
  const headers = { "s2-basin": BASIN, "content-type": "application/json" };
  return new Promise((resolve) => {
    const fail = (error: Error) => resolve([0, String(error)]);
    const sent = request(url, { method: "POST", agent, headers, timeout: RETRY_MS }, (response) => {
      const chunks: Buffer[] = [];
      response.on("data", (chunk) => chunks.push(chunk)).on("error", fail);
      response.on("end", () => resolve([response.statusCode ?? 0, Buffer.concat(chunks).toString()]));
    });
    sent.on("timeout", () => sent.destroy()).on("error", fail);
    sent.end(body);
  });
}
