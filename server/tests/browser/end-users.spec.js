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

/** Lets a test end the backend's 30 seconds of reusing a token, with SIGUSR2. */
const MANUAL_TIMER = `
  const real = setTimeout, held = [];
  globalThis.setTimeout = (run, ms, ...rest) => (ms === 30000 ? held.push(run) : real(run, ms, ...rest));
  process.on("SIGUSR2", () => held.splice(0).forEach((run) => run()));`;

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
    const args = [`--import=data:text/javascript,${encodeURIComponent(MANUAL_TIMER)}`, info.outputPath("backend.mjs")];
    const backend = new ServerProcess(process.execPath, args, settings);
    await backend.start();
    const exchange = (token) => fetch(backend.url, { method: "POST", headers: { authorization: `Bearer ${token}` } });
    const issued = async () => (await cell.api.request("GET", "/v1/access-tokens?prefix=users/")).access_tokens;
    await use({ url, cell, api: cell.api, issuer, exchange, backend, issued });
    await backend.kill();
    site.close().closeAllConnections();
  },
});

test("only a valid JWT gets a token, which reads only its user's streams", async ({ app }) => {
  const { api, issuer, exchange, issued } = app;
  const subjects = [undefined, "", "\ud800", "x".repeat(400)].map((sub) => ({ sub }));
  const times = [{ exp: inSeconds(-61) }, { exp: undefined }, { nbf: inSeconds(600) }];
  const wrong = [...subjects, ...times, { iss: "x" }, { aud: "x" }];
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
  expect((await issued()).filter(({ expires_at }) => Date.parse(expires_at) <= Date.now() + 600_000)).toHaveLength(6);

  const scope = { basins: { exact: basin }, streams: { prefix: "users/" }, ops: ["read"] };
  for (const more of [{ ops: ["append"] }, { streams: { prefix: "" } }, { basins: { prefix: "" } }])
    await expect(api.withToken(issuer).issueToken({ ...scope, ...more }, { id: "users/x" })).rejects.toThrow("403");
});

/** Starts `follow` in the page. `ended` becomes "done" or the error's message. */
async function startFollowing(page, url, token, from) {
  await page.goto(url);
  await page.evaluate(
    async ([token, from]) => {
      const { follow } = await import("/follow.js");
      Object.assign(window, { seen: [], ended: null, controller: new AbortController() });
      const run = async () => {
        const options = { signal: window.controller.signal, from };
        for await (const { body } of follow("inbox", () => token, options)) window.seen.push(body);
      };
      run().then(
        () => Object.assign(window, { ended: "done" }),
        (error) => Object.assign(window, { ended: error.message }),
      );
    },
    [token, from],
  );
  const poll = (name) => () => expect.poll(() => page.evaluate((name) => window[name], name));
  return { seen: poll("seen"), ended: poll("ended") };
}

test("clocks may differ, and a token outlasts a JWT that is about to expire", async ({ app }) => {
  const start = Date.now();
  for (const skewed of [
    () => ({ sub: "behind", exp: inSeconds(-1) }),
    () => ({ sub: "ahead", nbf: inSeconds(55), iat: inSeconds(55), exp: inSeconds(60) }),
  ]) {
    expect((await app.exchange(await jwt(skewed()))).status).toBe(200);
  }
  const minutes = (await app.issued()).map(({ expires_at }) => (Date.parse(expires_at) - start) / 60_000);
  expect(minutes.map((left) => left > 2.9 && left < 9)).toEqual([true, true]);
});

test("the backend reuses a user's token for a while, but not a failure", async ({ app }) => {
  const { cell, backend, exchange, issued } = app;
  const token = await jwt();
  const ask = async () => (await (await exchange(token)).json()).accessToken;
  expect((await fetch(backend.url, { headers: { authorization: `Bearer ${token}` } })).status).toBe(405);
  await cell.nodes[0].kill();
  expect((await exchange(token)).status).toBe(503);
  await cell.heal();
  const tokens = await Promise.all(Array.from({ length: 20 }, ask));
  expect([...new Set(tokens)]).toEqual([expect.any(String)]);
  expect(await issued()).toHaveLength(1);
  backend.signal("SIGUSR2");
  await expect.poll(ask).not.toBe(tokens[0]);

  const unset = new ServerProcess(backend.program, backend.args, { ...backend.env, ISSUER_TOKEN: "" });
  await expect(unset.start()).rejects.toThrow("set ISSUER_TOKEN");
});

test("a page follows across an expired token and a broken connection with no gap or repeat", async ({ app, page }) => {
  const { url, api, cell } = app;
  const append = (...records) => api.append(basin, inbox("alice"), records);
  await (await startFollowing(page, url, await jwt({ exp: 1 }))).ended().toContain('"exp" claim');

  const scope = { basins: { exact: basin }, streams: { prefix: "users/YWxpY2U/" }, ops: ["read"] };
  const brief = async (route) => {
    const expires_at = new Date(Date.now() + 3000).toISOString();
    const { token } = await api.issueToken(scope, { expires_at, auto_prefix_streams: true });
    await route.fulfill({ json: { accessToken: token } });
  };
  await page.route("**/stream-token", brief, { times: 1 });
  const { seen, ended } = await startFollowing(page, url, await jwt());
  await expect.poll(app.issued).toHaveLength(1);
  await append("renewed");
  await seen().toEqual(["hello", "renewed"]);
  cell.balancer.disconnect();
  await append("reconnected", { headers: [["", "fence"]], body: "x" }, { headers: [["", "close"]] });
  await ended().toBe("done");
  await seen().toEqual(["hello", "renewed", "reconnected"]);
});

test("a page waits for a user's first stream, but not for a deleted one", async ({ app, page }) => {
  const { url, api } = app;
  const missing = page.waitForResponse((response) => response.url().includes("/records") && response.status() === 404);
  const { seen, ended } = await startFollowing(page, url, await jwt({ sub: "new" }));
  await missing;
  await api.request("POST", `${streamPath(inbox("new"))}/records`, { basin, body: { records: [{ body: "first" }] } });
  await seen().toEqual(["first"]);
  await api.request("DELETE", streamPath(inbox("new")), { basin });
  await ended().toMatch(/delet|not found/);
});

test("a page starts where it is told to, outlasts an idle read, and ends quietly when aborted", async ({
  app,
  page,
}) => {
  const shorten = (route) => route.continue({ url: route.request().url().replace("wait=30", "wait=1") });
  await page.route("**/records?*", shorten, { times: 1 });
  const idle = page.waitForResponse((response) => response.url().includes("/records"));
  const { seen, ended } = await startFollowing(page, app.url, await jwt(), 1);
  await idle;
  await app.api.append(basin, inbox("alice"), ["second"]);
  await seen().toEqual(["second"]);
  await page.evaluate(() => window.controller.abort());
  await ended().toBe("done");
});

test("stray 401s, a proxy's pages and silence cause pauses and only one token", async ({ app, page }) => {
  const { url, issued } = app;
  // Records the pauses instead of waiting, and lets the test end a request's time limit.
  await page.addInitScript(() => {
    const real = setTimeout;
    window.pauses = [];
    window.setTimeout = (run, ms) => real(run, 0, window.pauses.push(ms));
    AbortSignal.timeout = () => {
      window.limit = new AbortController();
      return window.limit.signal;
    };
  });
  const statuses = [401, 401, 401, 401, 401, 429, 502, 200];
  const headers = { "access-control-allow-origin": url };
  const answer = (route) => {
    const status = statuses.shift();
    if (!status) return page.evaluate(() => window.limit.abort());
    return route.fulfill({ status, headers, body: status === 401 && statuses.length > 4 ? "{}" : "<h1>Proxy</h1>" });
  };
  await page.route("**/records?*", answer, { times: statuses.length + 1 });
  const { seen } = await startFollowing(page, url, await jwt());
  await seen().toEqual(["hello"]);
  expect(await issued()).toHaveLength(1);
  const pauses = await page.evaluate(() => window.pauses);
  const longest = [500, 1000, 2000, 4000, 8000, 10_000, 10_000, 10_000, 10_000];
  expect(pauses.map((ms, index) => ms >= longest[index] / 2 && ms <= longest[index])).toEqual(longest.map(() => true));

  await page.route("**/stream-token", (route) => route.fulfill({ status: 404, body: "<h1>Not found</h1>" }));
  await (await startFollowing(page, url, await jwt())).ended().toBe("status 404");
});
