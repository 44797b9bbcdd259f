// The last release without locations writes the data here, because the records in dev/releases expire by age.

import { hash, randomBytes } from "node:crypto";
import { expect, test, vi } from "vitest";
import { BASIN, eventually } from "../support.js";
import { basinsByLocation, forwardedBy, join, readAll, startLocation } from "./account.js";

const STREAMS = ["a", "b/c d%20", "Щ"];
const BATCH = 300;
const base64 = (bytes) => randomBytes(bytes).toString("base64");
const HEADERS = {
  "encrypted-basin": { "s2-format": "base64", "s2-encryption-key": base64(32) },
  "plain-basin": { "s2-format": "base64" },
};

const home = await startLocation("us", [], true);
vi.stubEnv("MILLRACE_BIN", process.env.EARLIER_BIN);
const member = await startLocation("eu", ["--flush-interval=1h"], true);
vi.unstubAllEnvs();

async function write(api) {
  for (const [basin, headers] of Object.entries(HEADERS)) {
    for (const stream of STREAMS) {
      const batch = Array.from({ length: BATCH }, () => ({ headers: [[base64(4), base64(8)]], body: base64(2000) }));
      await api.createStream(basin, stream, { retention_policy: { infinite: {} } });
      await api.append(basin, stream, batch, headers);
    }
  }
}

async function everything(api) {
  const { basins } = await api.request("GET", "/v1/basins");
  const found = { basins, configs: [], records: [], messages: await api.request("GET", "/v1/stream/json?offset=-1") };
  for (const { name: basin } of basins) {
    found.configs.push(await api.request("GET", `/v1/basins/${basin}`));
    for (const stream of (await api.request("GET", "/v1/streams", { basin })).streams) {
      found.configs.push(stream, await api.request("GET", `/v1/streams/${encodeURIComponent(stream.name)}`, { basin }));
      if (basin === BASIN) continue;
      const records = await readAll(api, basin, stream.name, HEADERS[basin]);
      found.records.push({ length: records.length, hash: hash("sha256", JSON.stringify(records)) });
    }
  }
  return found;
}

test("a cluster joins with the data of an earlier release, and the home serves all of it", async () => {
  const lengths = ({ records }) => records.map(({ length }) => length);
  const earlier = member.api;
  await earlier.createBasin({ stream_cipher: "aegis-256" }, "encrypted-basin");
  await earlier.createBasin({ create_stream_on_append: true }, "plain-basin");
  await earlier.request("PUT", "/v1/stream/json", { body: [{ n: 1 }, { n: 2 }] });
  await write(earlier);
  // A backup flushes the first records to segments. The later ones stay in chunks.
  await member.command("backup", "create", `--to=file://${process.env.TMPDIR}/${randomBytes(8).toString("hex")}`);
  await write(earlier);
  const written = await everything(earlier);
  expect(lengths(written)).toEqual(Array(2 * STREAMS.length).fill(2 * BATCH));

  await member.kill();
  for (const node of member.nodes) node.program = process.env.MILLRACE_BIN;
  await member.start();
  await eventually(() => member.command("cluster", "upgrade", "finalize"));
  await join(home, member);

  expect(await basinsByLocation(home)).toEqual({ us: [], eu: [BASIN, ...Object.keys(HEADERS)] });
  // Later releases list more fields.
  expect(await everything(home.api)).toMatchObject(written);
  expect(await forwardedBy(home)).toBeGreaterThan(written.configs.length);
  await eventually(() => expect(earlier.request("GET", "/v1/basins/plain-basin")).rejects.toThrow(/: 401 /));
  await write(home.api);
  expect(lengths(await everything(member.api))).toEqual(Array(2 * STREAMS.length).fill(3 * BATCH));
});
