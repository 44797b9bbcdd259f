import { YjsProvider } from "@durable-streams/y-durable-streams";
import { YjsServer } from "@durable-streams/y-durable-streams/server";
import { expect, onTestFinished } from "vitest";
import { Doc } from "yjs";

/** Starts the protocol's Yjs server for one test. `join` connects a client, and returns its copy of a shared text. */
export async function startDocument(origin, docId) {
  const server = new YjsServer({ dsServerUrl: origin });
  const baseUrl = `${await server.start()}/v1/yjs/app`;
  onTestFinished(() => server.stop());
  async function join(liveMode) {
    const provider = new YjsProvider({ doc: new Doc(), baseUrl, docId, liveMode, connect: false });
    const errors = [];
    provider.on("error", (error) => errors.push(error));
    onTestFinished(async () => {
      await provider.disconnect();
      expect(errors).toEqual([]);
    });
    await provider.connect();
    return provider.doc.getText();
  }
  return { join, url: `${baseUrl}/docs/${docId}`, updates: `yjs/app/docs/${docId}/.updates` };
}
