// Runs the three code blocks of docs/guides/end-users.md, with only their addresses replaced.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer, request as forward } from "node:http";
import { exportJWK, generateKeyPair, SignJWT, UnsecuredJWT } from "jose";
import { test as base, expect, streamPath } from "./support/fixtures.js";
import { freeAddress } from "./support/ports.js";
import { ServerProcess } from "./support/process.js";

const GUIDE = readFileSync(new URL("../../../docs/guides/end-users.md", import.meta.url), "utf8");
const [SETUP, BACKEND, BROWSER] = Array.from(GUIDE.matchAll(/^```\w+\n(.*?)^```/gms), (block) => block[1]);
const basin = "user-data";
const { publicKey, privateKey } = await generateKeyPair("ES256");
const KEYS = JSON.stringify({ keys: [await exportJWK(publicKey)] });

const inSeconds = (seconds) => Math.floor(Date.now() / 1000) + seconds;
const claims = (changes) => ({ iss: "provider", aud: "app", sub: "alice", exp: inSeconds(3600), ...changes });
const jwt = (changes, key = privateKey) => new SignJWT(claims(changes)).setProtectedHeader({ alg: "ES256" }).sign(key);
const inbox = (user) => `users/${Buffer.from(user).toString("base64url")}/inbox`;

const test = base.extend({
  /** A node, the backend, and a site on another origin that also serves the identity provider's keys. */
  app: async ({ standalone }, use, info) => {
    const site = createServer((request, response) => {
      const { url, method, headers } = request;
      if (url === "/keys") return response.end(KEYS);
      if (url === "/follow.js") return response.setHeader("content-type", "text/javascript").end(local(BROWSER));
      if (url !== "/stream-token") return response.end("site");
      const relay = (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers));
      request.pipe(forward(backend.url, { method, headers }, relay)).on("error", () => response.destroy());
    });
    await once(site.listen(0, "127.0.0.1"), "listening");
    const url = `http://127.0.0.1:${site.address().port}`;
    const cell = await standalone({ args: [`--cors-origins=${url}`] });
    const port = (await freeAddress()).split(":")[1];
    const local = (code) => code.replaceAll("3000", port).replaceAll("http://127.0.0.1:8080", cell.url);

    const cwd = cell.directory;
    symlinkSync(process.env.MILLRACE_BIN, `${cwd}/millrace`);
    symlinkSync("node-1", `${cwd}/millrace-data`);
    writeFileSync(`${cwd}/millrace-data/root-token`, cell.rootToken);
    const node = cell.nodes[0].url;
    const env = { PATH: `${cwd}:${process.env.PATH}`, HOME: cwd, S2_ACCOUNT_ENDPOINT: node, S2_BASIN_ENDPOINT: node };
    const script = `{ ${SETUP} } >&2; printf %s "$ISSUER_TOKEN"`;
    const issuer = execFileSync("bash", ["-ec", script], { cwd, env, encoding: "utf8", stdio: "pipe" });

    writeFileSync(info.outputPath("backend.mjs"), local(BACKEND));
    const settings = { ISSUER_TOKEN: issuer, JWT_KEYS_URL: `${url}/keys`, JWT_ISSUER: "provider", JWT_AUDIENCE: "app" };
    const backend = new ServerProcess(process.execPath, [info.outputPath("backend.mjs")], settings);
    await backend.start();
    const exchange = (token) => fetch(backend.url, { method: "POST", headers: { authorization: `Bearer ${token}` } });
    await use({ url, cell, api: cell.api, issuer, exchange });
    await backend.kill();
    site.close().closeAllConnections();
  },
});

test("only a valid JWT gets a token, which reads only its user's streams", async ({ app }) => {
  const { api, issuer, exchange } = app;
  const wrong = [{ exp: 1 }, { exp: undefined }, { iss: "x" }, { aud: "x" }, { sub: undefined }, { sub: "" }];
  const invalid = [
    ...wrong.map((changes) => jwt(changes)),
    jwt({}, (await generateKeyPair("ES256")).privateKey),
    new UnsecuredJWT(claims()).encode(),
    "",
  ];
  for (const token of await Promise.all(invalid)) expect((await exchange(token)).status, token).toBe(401);

  const users = ["al", "ali", "alice/x", "..", "é".repeat(127)];
  const records = (stream) => `${streamPath(stream)}/records`;
  const write = (body) => ({ basin, body: { records: [{ body }] } });
  for (const sub of users) await api.request("POST", records(inbox(sub)), write(sub));
  for (const sub of [...users, "alice", "alice"]) {
    const user = api.withToken((await (await exchange(await jwt({ sub }))).json()).accessToken);
    const read = (stream) => user.fetch("GET", `${records(stream)}?seq_num=0`, { basin });
    expect((await (await read("inbox")).json()).records).toMatchObject([{ body: sub === "alice" ? "hello" : sub }]);
    for (const other of [inbox("alice"), "../YWxpY2U/inbox", "Y2U/inbox", "ice/inbox", "x/inbox"])
      expect((await read(other)).status, `${sub} reads ${other}`).toBe(404);
    await expect(user.request("POST", records("inbox"), write("x"))).rejects.toThrow("403");
    await expect(user.issueToken({ ops: ["read"] }, { id: "users/x" })).rejects.toThrow("403");
  }
  const { access_tokens: issued } = await api.request("GET", "/v1/access-tokens?prefix=users/");
  expect(issued.filter(({ expires_at }) => Date.parse(expires_at) <= Date.now() + 600_000)).toHaveLength(7);

  const scope = { basins: { exact: basin }, streams: { prefix: "users/" }, ops: ["read"] };
  for (const more of [{ ops: ["append"] }, { streams: { prefix: "" } }, { basins: { prefix: "" } }])
    await expect(api.withToken(issuer).issueToken({ ...scope, ...more }, { id: "users/x" })).rejects.toThrow("403");
});

test("a page follows across an expired token and a broken connection with no gap or repeat", async ({ app, page }) => {
  const { url, api, cell } = app;
  const [sent, seen] = [["hello"], []];
  const append = () => api.append(basin, inbox("alice"), [sent[sent.push(`record ${sent.length}`) - 1]]);
  let [lifetime, renewed] = [1, false];
  await page.exposeFunction("show", (body) => seen.push(body));
  await page.exposeFunction("getJwt", async () => {
    await append();
    renewed = seen.length > 0;
    // On a slow machine a JWT can expire before it is used, so each attempt doubles its lifetime.
    lifetime *= 2;
    return jwt({ exp: inSeconds(renewed ? 3600 : lifetime) });
  });
  await page.goto(url);
  const follow = (fixedJwt) =>
    page.evaluate(async (token) => {
      const { follow } = await import("/follow.js");
      for await (const { body } of follow("inbox", () => token ?? window.getJwt())) await window.show(body);
    }, fixedJwt);
  await expect(follow(await jwt({ exp: 1 }))).rejects.toThrow('"exp" claim');

  const following = expect(() => follow()).toPass();
  await expect.poll(() => renewed && seen.at(-1) === sent.at(-1)).toBe(true);
  cell.balancer.disconnect();
  await append();
  await api.append(basin, inbox("alice"), [{ headers: [["", "fence"]], body: "x" }, { headers: [["", "close"]] }]);
  await following;
  expect(seen).toEqual(sent);
});
