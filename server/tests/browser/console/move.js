import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { expect } from "./support.js";

/** Moves an active stream to another channel, as an operator would. */
export async function moveStream(cell, basin, stream) {
  const { program, args } = cell.nodes[0];
  const connection = args
    .filter((flag) => flag.startsWith("--cluster"))
    .map((flag) => flag.replace("--cluster-addr", "--node"));
  let attempt = 0;
  await expect(async () => {
    const { channels, moves } = await cell.api.request("GET", "/v1/cell");
    if (moves.some((move) => move.basin === basin && move.stream === stream)) return;
    const { channel } = channels[attempt++ % channels.length];
    await promisify(execFile)(program, ["cluster", "move", ...connection, basin, stream, String(channel)], { env: {} });
    throw new Error("no move is reported yet");
  }).toPass({ intervals: [1000], timeout: 60_000 });
}
