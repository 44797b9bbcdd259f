// An Express backend with `compression` that passes a live read on to a browser.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { test } from "node:test";
import { DurableStream, stream } from "@durable-streams/client";
import compression from "compression";
import express from "express";
import { Cell } from "../../browser/support/cell.js";

// A node ends a response after a minute, which would release the events too.
test("an event arrives while its response is open", { timeout: 50_000 }, async (t) => {
  const cell = new Cell();
  t.after(() => cell.stop());
  await cell.startStandalone({ auth: false, args: ["--default-basin=durable-streams"] });
  const origin = cell.nodes[0].url;
  const backend = express()
    .use(compression())
    .use((request, response) => {
      get(origin + request.url, (upstream) =>
        upstream.pipe(response.status(upstream.statusCode).set(upstream.headers)),
      );
    })
    .listen(0, "127.0.0.1");
  await once(backend, "listening");
  t.after(() => backend.close().closeAllConnections());

  const path = "/v1/stream/answer";
  const handle = await DurableStream.create({ url: origin + path, contentType: "application/json" });
  const url = `http://127.0.0.1:${backend.address().port}${path}`;
  const reader = await stream({ url, live: "sse", signal: t.signal });
  await handle.append('"word"');
  const received = [];
  for await (const word of reader.jsonStream()) {
    received.push(word);
    await handle.close();
  }
  assert.deepEqual(received, ["word"]);
});
