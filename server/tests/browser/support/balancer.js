import { once } from "node:events";
import { connect, createServer } from "node:net";

/** @import { AddressInfo, Socket } from "node:net" */
/** @import { ServerProcess } from "./process.js" */

/** A TCP load balancer: each connection goes to the next running node, and breaks when that node dies. */
export class Balancer {
  url = "";
  /**
   * The open connections, each with the head (request line and headers) of its latest HTTP/1.1 request.
   * @type {Set<{ node: ServerProcess, request: string, socket: Socket }>}
   */
  connections = new Set();
  #nodes;
  #turn = 0;
  #server = createServer({ noDelay: true }, (socket) => this.#accept(socket));

  /** @param {ServerProcess[]} nodes */
  constructor(nodes) {
    this.#nodes = nodes;
  }

  async start() {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${/** @type {AddressInfo} */ (this.#server.address()).port}`;
  }

  /** The node of the open connection whose latest request matches: by default, the latest SSE session. */
  nodeServing(pattern = /^accept: text\/event-stream/im) {
    const connection = [...this.connections].findLast(({ request }) => pattern.test(request));
    if (!connection) throw new Error(`no open connection has a request that matches ${pattern}`);
    return connection.node;
  }

  /** Breaks every connection. */
  disconnect() {
    for (const { socket } of this.connections) socket.destroy();
  }

  stop() {
    this.#server.close();
    this.disconnect();
  }

  /** @param {Socket} socket */
  #accept(socket) {
    const running = this.#nodes.filter((node) => node.running);
    const node = running[this.#turn++ % running.length];
    if (!node) return void socket.destroy();
    const upstream = connect({ host: "127.0.0.1", port: Number(new URL(node.url).port), noDelay: true });
    const connection = { node, request: "", socket };
    this.connections.add(connection);
    socket.on("data", (bytes) => {
      const head = /^[A-Z]+ \S+ HTTP\/1\.1\r\n(.+\r\n)*/.exec(bytes.toString("latin1", 0, 16_384));
      if (!head) return;
      connection.request = head[0];
      // Keep the set in the order of the latest requests.
      this.connections.delete(connection);
      this.connections.add(connection);
    });
    socket.on("close", () => {
      this.connections.delete(connection);
      upstream.destroy();
    });
    socket.on("error", () => upstream.destroy());
    upstream.on("error", () => socket.destroy());
    socket.pipe(upstream).pipe(socket);
  }
}
