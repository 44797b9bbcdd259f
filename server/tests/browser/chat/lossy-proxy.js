import { once } from "node:events";
import { createServer, request } from "node:http";
import { pipeline } from "node:stream";

/** An HTTP proxy. Set `lose` to "request" or "response" to break the next append before or after it is stored. */
export async function startLossyProxy(target) {
  const server = createServer((incoming, outgoing) => {
    const { method, url, headers } = incoming;
    const lose = method === "POST" && url.endsWith("/records") && proxy.lose;
    const drop = () => {
      proxy.lose = null;
      outgoing.destroy();
    };
    if (lose === "request") return drop();
    const upstream = request(target + url, { method, headers }, (response) => {
      // A long poll can outlast its client.
      if (outgoing.destroyed) return response.destroy();
      if (lose === "response" && response.statusCode === 200) return response.resume().on("end", drop);
      pipeline(response, outgoing.writeHead(response.statusCode, response.headers), () => {});
    });
    incoming.pipe(upstream).on("error", () => outgoing.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const proxy = {
    url: `http://127.0.0.1:${server.address().port}`,
    lose: null,
    stop: () => server.close().closeAllConnections(),
  };
  return proxy;
}
