// An account of the previous release is upgraded one node at a time, under direct and forwarded load.

import { describe, expect, onTestFinished, test, vi } from "vitest";
import { uniqueName } from "../../../browser/support/api.js";
import { eventually } from "../support.js";
import { basinsByLocation, createBasins, join, readAll, startLocation, TLS } from "./account.js";
import { checkLoad, served, startLoad } from "./load.js";

const finalize = (location) => location.command("cluster", "upgrade", "finalize");
const versionOf = async (location) => JSON.parse(await location.command("cluster", "upgrade", "--json")).version;

/** Through each location, issues and revokes a token, and creates a basin in each location. */
async function checkAccount(both) {
  for (const { api } of both) {
    const { id, token } = await api.issueToken({ basins: { prefix: "" }, ops: ["list-streams"] });
    // Each cluster answers this route itself.
    const status = async (location) => (await location.api.withToken(token).fetch("GET", "/v1/import")).status;
    await eventually(async () => expect(await Promise.all(both.map(status))).toEqual([200, 200]));
    await api.revokeToken(id);
    await eventually(async () => expect(await Promise.all(both.map(status))).toEqual([401, 401]));

    for (const owner of both) {
      const basin = uniqueName("basin");
      await api.request("PUT", `/v1/basins/${basin}`, { body: { location: owner.name } });
      expect((await basinsByLocation(both[0]))[owner.name]).toContain(basin);
      await api.createStream(basin, "new");
      await api.append(basin, "new", ["first"]);
      for (const via of both) expect(await readAll(via.api, basin, "new")).toMatchObject([{ body: "first" }]);
    }
  }
}

describe.each(["home", "member"])("the %s is upgraded first", async (first) => {
  vi.stubEnv("MILLRACE_BIN", process.env.OLD_ACCOUNT_BIN);
  const home = await startLocation("us", TLS, true);
  const member = await startLocation("eu", TLS, true);
  const both = [home, member];
  await join(home, member);
  vi.unstubAllEnvs();
  await createBasins(home, member);
  // The other account need not run beside this one.
  const kill = () => Promise.all(both.map((location) => location.kill()));
  await kill();

  test("no record is lost or doubled, and tokens and basins can be changed at each stage", async () => {
    onTestFinished(kill);
    for (const { start } of both) await start();
    const clients = await startLoad(both);

    async function upgrade(location, program = process.env.MILLRACE_BIN) {
      for (const node of location.nodes) {
        await node.kill("SIGTERM");
        node.program = program;
        await node.start();
        await served(clients);
      }
      await checkAccount(both);
    }

    async function raiseVersion(location) {
      const before = await versionOf(location);
      await eventually(() => finalize(location));
      await eventually(async () => expect(await versionOf(location)).toBeGreaterThan(before));
      await served(clients);
      await checkAccount(both);
    }

    if (first === "home") {
      await upgrade(home);
      await eventually(() => expect(finalize(home)).rejects.toThrow(/location eu has cluster version/));
      // The refusal leaves the rollback possible.
      await upgrade(home, process.env.OLD_ACCOUNT_BIN);
      await upgrade(home);
    }
    await upgrade(member);
    await raiseVersion(member);
    if (first === "member") await upgrade(home);
    await raiseVersion(home);
    await checkLoad(`the ${first} is upgraded first`, both, clients);
  });
});
