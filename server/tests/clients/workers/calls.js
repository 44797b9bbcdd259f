// The packages' followers and their other calls.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { chatTransport } from "../../../../packages/typescript/src/ai-sdk.ts";
import { Client, follow } from "../../../../packages/typescript/src/index.ts";
import { KEY, until } from "./world.js";

const NAME = "a b/é?#%2F+&=.";
const VALUES = [[1, [2]], [], null, "é😀\ud83d\0", { a: 1.5 }];

const client = (world, env) => world.start({ CALLS: "1", ...env });
const own = ({ basin, cell, api }) => new Client(basin, { endpoints: cell.nodes[0].url, token: api.token });

export default [
  ...[{}, { stream_cipher: "aegis-256" }].map((config) => ({
    name: `values and names stay as they are${config.stream_cipher ? ", also encrypted" : ""}`,
    config,
    async run(world) {
      const it = client(world, config.stream_cipher && { S2_ENCRYPTION_KEY: KEY });
      await it.call("create", [NAME], { ttlSecs: 600 });
      assert.deepEqual(await it.call("read", [NAME]), []);
      for (const value of VALUES) await it.call("append", [NAME, value]);
      for (const _ of "12") await it.call("close", [NAME, "last"]);
      await it.call("create", [NAME], { ttlSecs: 600 });
      await assert.rejects(it.call("append", [NAME, 1]), /Closed/);
      assert.deepEqual(await it.call("read", [NAME]), [...VALUES, "last"]);
      await it.call("follow", [NAME]);
      assert.deepEqual(it.lines("value").map(JSON.parse), [...VALUES, "last"]);
    },
  })),
  {
    name: "a key is stored once, also from the other language, and a lost response repeats nothing",
    async run(world) {
      const [proxy, key] = [await world.proxy(), "ask/é 😀(1)!*'~"];
      const it = client(world, { MILLRACE_ENDPOINTS: `http://127.0.0.1:1, ${proxy.url}/` });
      await it.call("create", ["s"]);
      await own(world).append("s", "first", { key });
      await it.call("append", ["s", "second"], { key });
      for (const verdict of ["lose response", 200]) {
        await Promise.all([proxy.next(() => true, verdict), it.call("append", ["s", verdict])]);
      }
      assert.deepEqual(await it.call("read", ["s"]), ["first", "lose response", 200]);
    },
  },
  {
    name: "a request that arrives after a thousand later appends is not stored again",
    async run(world) {
      const [proxy, late] = [await world.proxy(), Promise.withResolvers()];
      const it = client(world, { MILLRACE_ENDPOINTS: proxy.url });
      await world.durable("PUT", "s");
      await Promise.all([proxy.next(() => true, late.promise), it.call("append", ["s", "once"])]);
      const other = own(world);
      await Promise.all(
        Array.from({ length: 20 }, async () => {
          for (let count = 0; count < 55; count++) await other.append("s", 0);
        }),
      );
      late.resolve();
      await sleep(1000);
      assert.deepEqual((await other.read("s")).filter(Boolean), ["once"]);
    },
  },
  {
    name: "a link and a follower avoid a node that only signs links",
    async run(world) {
      const [proxy, { url }] = [await world.proxy(), world.cell.nodes[0]];
      proxy.rule = ({ path }) => !path.endsWith("read-links") && 503;
      await world.durable("PUT", "s", [1], { "stream-closed": "true" });
      const [one, other] = [1, 2].map(() => client(world, { MILLRACE_ENDPOINTS: `${proxy.url},${url}` }));
      assert.equal(new URL(await one.call("link", ["s"])).origin, url);
      await other.call("follow", ["s"]);
    },
  },
  {
    name: "first and last count values, over pages and commands",
    async run(world) {
      const [it, values] = [client(world), Array.from({ length: 2500 }, (_, number) => number)];
      const fences = { records: Array(40).fill({ headers: [["", "fence"]] }) };
      await world.durable("PUT", "s");
      await world.request("POST", "/v1/streams/s/records", fences);
      await world.durable("POST", "s", values);
      await world.request("POST", "/v1/streams/s/records", fences);
      assert.deepEqual(await it.call("read", ["s"]), values);
      for (const count of [1, 1200, 3000]) {
        assert.deepEqual(await it.call("read", ["s"], { first: count }), values.slice(0, count));
        assert.deepEqual(await it.call("read", ["s"], { last: count }), values.slice(-count));
      }
    },
  },
  {
    name: "errors name their cause, and no call creates a stream by the way",
    config: { create_stream_on_read: true },
    async run(world) {
      const it = client(world);
      await world.ask(["ok"]);
      await world.request("POST", "/v1/streams/text/records", { records: [{ body: "text" }] });
      for (const [name, args, options, message] of [
        ["read", ["none"], {}, /Gone/],
        ["append", ["none", 1], {}, /Gone/],
        ["close", ["none"], {}, /Gone/],
        ["follow", ["none"], {}, /Gone/],
        ["follow", ["text"], {}, /not a JSON stream/],
        ["create", ["in/a"], {}, /already exists/],
        ["create", [".."], {}, /not a valid name/],
        ["create", [null], {}, /not a valid name/],
        ["read", ["in/a"], { last: 0 }, /positive/],
        ["createQueue", ["jobs"], { prefix: "in/", suffix: ".x" }, /is not a queue with/],
        ["deletePrefix", ["in"], {}, /end with a slash/],
      ]) {
        await assert.rejects(it.call(name, args, options), message, name);
      }
      assert.deepEqual(await it.call("read", ["none"], { missingOk: true }), []);
      await it.call("createQueue", ["jobs"], { prefix: "in/" });
      const unreachable = client(world, { MILLRACE_ENDPOINTS: "http://127.0.0.1:1", CALL_TIMEOUT: "1" });
      await assert.rejects(unreachable.call("read", ["s"]), /failed at http:\/\/127.0.0.1:1/);
    },
  },
  {
    name: "recent sorts by the last append, and a prefix is deleted as far as possible, or not at all",
    async run(world) {
      const [it, names] = [client(world), Array.from({ length: 120 }, (_, number) => `u/7/${number}`)];
      await Promise.all([...names, "u/70/a"].map((name) => world.durable("PUT", name)));
      for (const name of ["u/7/99", "u/7/0", "u/7/50", "u/70/a"])
        await world.durable("POST", name, [await sleep(5, 1)]);
      assert.deepEqual(await it.call("recent", ["u/7/"], { limit: 3 }), ["u/7/50", "u/7/0", "u/7/99"]);
      const ops = ["list-streams", "delete-stream"];
      const { token } = await world.api.issueToken({ basins: { prefix: "" }, streams: { prefix: "u/7/1" }, ops });
      const narrow = client(world, { S2_ACCESS_TOKEN: token });
      await assert.rejects(narrow.call("deletePrefix", ["u/7/"]), /needs delete-stream for all/);
      await assert.rejects(narrow.call("recent", ["u/7/1"]), /check-tail/);
      const exact = await world.api.issueToken({ basins: { prefix: "" }, streams: { exact: "u/7/" }, ops });
      await assert.rejects(client(world, { S2_ACCESS_TOKEN: exact.token }).call("deletePrefix", ["u/7/"]), /for all/);
      await world.request("PUT", "/v1/streams/u%2F7%2F!/import", { origin: "x", start: { seq_num: 0, timestamp: 0 } });
      await assert.rejects(client(world, { CALL_TIMEOUT: "10" }).call("deletePrefix", ["u/7/"]), /u%2F7%2F(!|%21)/);
      const { streams } = await world.request("GET", "/v1/streams?prefix=u/7/");
      assert.equal(streams.filter((it) => !it.deleted_at).length, 1);
      await it.call("deletePrefix", ["u/70/"]);
      assert.deepEqual(await it.call("recent", ["u/70/"]), []);
    },
  },
  {
    name: "a follower outlives a crash and a proxy's pages",
    hasOwnNode: true,
    async run(world) {
      const proxy = await world.proxy();
      const it = client(world, { MILLRACE_ENDPOINTS: proxy.url });
      await world.durable("PUT", "s", [0]);
      const following = it.call("follow", ["s"]);
      await it.printed(/value 0/);
      const pages = [200, 404, 410, 302, 502];
      proxy.rule = ({ path }) => path.includes("long-poll") && pages.pop();
      await world.cell.nodes[0].kill();
      await world.cell.heal();
      await world.durable("POST", "s", [1], { "stream-closed": "true" });
      await following;
      assert.deepEqual([it.lines("value"), pages], [["0", "1"], []]);
    },
  },
  {
    name: "a follower does not continue in a later stream of the same name",
    async run(world) {
      const [proxy, recreated] = [await world.proxy(), Promise.withResolvers()];
      proxy.rule = ({ path }) => /offset=[^-]/.test(path) && recreated.promise;
      const it = client(world, { MILLRACE_ENDPOINTS: proxy.url });
      await world.durable("PUT", "s", [0]);
      const following = assert.rejects(it.call("follow", ["s"]), /Gone/);
      await it.printed(/value 0/);
      await world.durable("DELETE", "s");
      await until("it is created again", () =>
        world.durable("PUT", "s", [7, 8]).then(
          () => true,
          () => false,
        ),
      );
      recreated.resolve();
      await following;
      assert.deepEqual(it.lines("value"), ["0"]);
    },
  },
  {
    name: "a link works without a token, at the address given",
    async run(world) {
      const it = client(world);
      await world.durable("PUT", "s", [1]);
      assert.deepEqual(await (await fetch(await it.call("link", ["s"]))).json(), [1]);
      assert.match(await it.call("link", ["s"], { baseUrl: "https://example.com/" }), /^https:\/\/example.com\/b\//);
    },
  },
  {
    name: "a follower ends when its backend refuses, or gives no link, or at its signal",
    kinds: ["typescript"],
    async run(world) {
      await assert.rejects(follow(() => new Response("", { status: 403 })).next(), /link got 403/);
      await assert.rejects(follow(() => Response.json({ url: "a" })).next(), /as a string/);
      await assert.rejects(follow("http://127.0.0.1:1").next(), /takes a function/);
      await world.durable("PUT", "s");
      await assert.rejects(
        follow(() => own(world).link("s"), { signal: AbortSignal.timeout(200) }).next(),
        /TimeoutError/,
      );
    },
  },
  {
    name: "the AI SDK's transport outlives an expired link, its backend's outage and a crash",
    kinds: ["typescript"],
    hasOwnNode: true,
    async run(world) {
      await world.durable("PUT", "s", [0]);
      let links = 0;
      const transport = chatTransport({
        async fetch(url) {
          if (url === "/api/chat/idle/stream") return new Response(null, { status: 204 });
          if (url !== "/link") return Response.json({ link: "/link" });
          if (++links === 2) return new Response("<html>", { status: 502 });
          return Response.json(await own(world).link("s", { expiresInSecs: 2 }));
        },
      });
      assert.equal(await transport.reconnectToStream({ chatId: "idle" }), null);
      const live = Array.fromAsync(await transport.sendMessages({ chatId: "1", messages: [] }));
      let count = 1;
      await until("the link is renewed", () => world.durable("POST", "s", [count++]).then(() => links > 2));
      await world.cell.nodes[0].kill();
      await world.cell.heal();
      await world.durable("POST", "s", [count], { "stream-closed": "true" });
      const expected = [...Array(count + 1).keys()];
      assert.deepEqual(await live, expected);
      assert.deepEqual(await Array.fromAsync(await transport.reconnectToStream({ chatId: "1" })), expected);
    },
  },
];
