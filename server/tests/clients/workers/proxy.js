import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import { buffer } from "node:stream/consumers";

/**
 * A proxy for requests with whole bodies, in HTTP/1.1 or, for gRPC, in HTTP/2.
 *
 * `rule` gets `{ path, headers, body }`, and may take its time. It returns nothing to pass the request on, "lose request",
 * "lose response", or the status of an HTML page to answer with.
 */
export async function startProxy(target, { isGrpc = false } = {}) {
  const upstream = isGrpc && http2.connect(target).on("error", () => {});

  function forward({ method, url, headers }, body, signal) {
    return new Promise((resolve, reject) => {
      const answer = (status, headers, content, trailers = {}) =>
        buffer(content).then((body) => resolve({ status, headers, body, trailers }), reject);
      if (!isGrpc) {
        const onResponse = (response) => answer(response.statusCode, response.headers, response);
        return http
          .request(target + url, { method, headers, signal }, onResponse)
          .on("error", reject)
          .end(body);
      }
      const [stream, trailers] = [upstream.request(headers, { signal }), {}];
      stream.on("response", ({ ":status": status, ...headers }) => answer(status, headers, stream, trailers));
      stream.on("trailers", (given) => Object.assign(trailers, given));
      stream.on("error", reject).end(body);
    });
  }

  async function serve(request, response) {
    const left = new AbortController();
    response.on("close", () => left.abort());
    const body = await buffer(request);
    const verdict = await proxy.rule({ path: request.url, headers: request.headers, body: body.toString("latin1") });
    if (verdict === "lose request") throw new Error(verdict);
    if (typeof verdict === "number") {
      const headers = { "content-type": "text/html", location: "/sign-in" };
      return response.writeHead(verdict, headers).end("<html>Back soon</html>");
    }
    // A held append still arrives after its client has left.
    const answer = await forward(request, body, /claim|long-poll/i.test(request.url) ? left.signal : undefined);
    if (verdict === "lose response") throw new Error(verdict);
    // gRPC's errors have their status in the headers.
    response
      .writeHead(answer.status, answer.headers)
      .addTrailers({ ...(isGrpc && answer.headers["grpc-status"] ? answer.headers : answer.trailers) });
    response.end(answer.body);
  }

  const server = (isGrpc ? http2 : http).createServer((request, response) =>
    serve(request, response).catch((error) => response.destroy(error)),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const proxy = {
    url: `http://127.0.0.1:${server.address().port}`,
    rule: () => {},
    /** Applies `verdict` to the next matching request only, and resolves when that arrives. */
    next(matches, verdict) {
      return new Promise((resolve) => {
        proxy.rule = (request) => {
          if (!matches(request)) return;
          proxy.rule = () => {};
          resolve();
          return verdict;
        };
      });
    },
    stop() {
      server.close();
      server.closeAllConnections?.();
      if (upstream) upstream.destroy();
    },
  };
  return proxy;
}
