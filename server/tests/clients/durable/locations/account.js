// Clusters that reach each other through their balancers. Clients connect to `origin`, which is one node.

import { expect, inject } from "vitest";
import { Api } from "../../../browser/support/api.js";
import { run, startCell } from "../support.js";

const pem = process.env.NODE_EXTRA_CA_CERTS;
export const TLS = [`--tls-cert=${pem}`, `--tls-key=${pem.replace(/pem$/, "key")}`, `--location-ca=${pem}`];

export async function startLocation(name, args = [], auth = false) {
  const { cell, origin } = await startCell(inject("shape"), [`--location=${name}`, ...args], auth);
  const port = new URL(cell.url).port;
  const command = async (...words) => {
    // A cluster port without TLS takes all operator commands except those for the account.
    const prefix = cell.nodes.length > 1 && words[0] !== "location" ? "--cluster" : "--data-dir";
    const flags = cell.nodes[0].args.filter((flag) => flag.startsWith(prefix));
    const target = flags.map((flag) => flag.replace("--cluster-addr", "--node"));
    return (await run(process.env.MILLRACE_BIN, [...words, ...target, "--timeout=2m"])).stdout;
  };
  return {
    name,
    origin,
    nodes: cell.nodes,
    api: new Api(() => origin, cell.rootToken),
    link: origin.replace(/\d+$/, port),
    command,
    start: () => Promise.all(cell.nodes.map((node) => node.start())),
    kill: (signal) => Promise.all(cell.nodes.map((node) => node.kill(signal))),
    /** Silently drops all packets to and from the balancer, in the tests' network namespace. */
    blackhole: (isOn) =>
      run("iptables", `${isOn ? "-A" : "-D"} INPUT -p tcp -m multiport --ports ${port} -j DROP`.split(" ")),
  };
}

export async function join(home, member) {
  const code = await home.command("location", "add", member.name, member.link, `--home-url=${home.link}`);
  await member.command("location", "join", code.trim(), "--yes");
  member.api = member.api.withToken(home.api.token);
}

export async function basinsByLocation({ api }) {
  const { locations } = await api.request("GET", "/v1/account");
  return Object.fromEntries(locations.map(({ name, basins }) => [name, basins]));
}

/** Gives each location a `basin`. */
export async function createBasins(home, member) {
  for (const location of [home, member]) {
    location.basin = `basin-in-${location.name}`;
    await home.api.request("PUT", `/v1/basins/${location.basin}`, { body: { location: location.name } });
  }
  expect(await basinsByLocation(home)).toEqual({ [home.name]: [home.basin], [member.name]: [member.basin] });
}

/** The number of requests that the clients' node has forwarded since its start. */
export async function forwardedBy({ api }) {
  const metrics = await (await api.fetch("GET", "/metrics")).text();
  return Number(/^millrace_location_requests_total\S* (\d+)/m.exec(metrics)[1]);
}

export async function readAll(api, basin, stream, headers) {
  const path = `/v1/streams/${encodeURIComponent(stream)}/records`;
  const { tail } = await api.request("GET", `${path}/tail`, { basin });
  const records = [];
  for (let next = 0; next < tail.seq_num; next = records.at(-1).seq_num + 1) {
    records.push(...(await api.request("GET", `${path}?seq_num=${next}`, { basin, headers })).records);
  }
  return records;
}
