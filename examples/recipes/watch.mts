// Yields the state of every stream that a watch covers, and then every change. See docs/guides/recipes.md.

import { RangeNotSatisfiableError, type S2Basin } from "@s2-dev/streamstore";

export type Watch = { url: string; token: string; basin: S2Basin; name: string; idleSeconds?: number };
export type State = { stream: string; tag: string; tail: number; offset: string; closed: boolean; deleted: boolean };
type Page = { epoch: string; next_seq_num: number; streams: State[]; next_start_after: string | null };

export async function* follow(watch: Watch): AsyncGenerator<State | "reset" | "listed"> {
  for (;;) {
    const first = await getPage(watch, {});
    yield "reset";
    yield* first.streams;
    for (let page = first; page.next_start_after !== null; ) {
      page = await getPage(watch, { start_after: page.next_start_after });
      yield* page.streams;
    }
    yield "listed";
    yield* events(watch, first.epoch, first.next_seq_num);
  }
}

/** Ends when events may have been missed. */
async function* events(watch: Watch, epoch: string, seqNum: number): AsyncGenerator<State> {
  const stream = watch.basin.stream(watch.name);
  const stop = { waitSecs: watch.idleSeconds ?? 30 };
  try {
    for (;;) {
      for await (const record of await stream.readSession({ start: { from: { seqNum } }, stop })) {
        const event = JSON.parse(record.body);
        if (event.epoch !== epoch || record.seqNum !== seqNum++) return;
        if ("stream" in event) yield event;
      }
      const page = await getPage(watch, { limit: "1" });
      if (page.epoch !== epoch || page.next_seq_num !== seqNum) return;
    }
  } catch (error) {
    if (!(error instanceof RangeNotSatisfiableError)) throw error;
  } finally {
    await stream.close();
  }
}

async function getPage({ url, token, basin, name }: Watch, query: Record<string, string>): Promise<Page> {
  const response = await fetch(`${url}/v1/streams/${encodeURIComponent(name)}/watched?${new URLSearchParams(query)}`, {
    headers: { authorization: `Bearer ${token}`, "s2-basin": basin.name },
  });
  if (!response.ok) throw new Error(`failed to list ${name}: ${response.status} ${await response.text()}`);
  return response.json();
}
