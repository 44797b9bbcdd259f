// For the AI SDK, without importing it: a transport for `useChat`, and a worker's side of an answer.

import { MillraceError } from "./errors.ts";
import { type FollowOptions, follow } from "./follow.ts";
import type { Json } from "./response.ts";
import type { Writer } from "./writer.ts";

export type ChatTransportOptions = {
  /** The route that takes a message. Default: /api/chat. */
  api?: string | undefined;
  /** For the requests to your backend, for example to add a header. */
  fetch?: typeof fetch | undefined;
  onRetry?: FollowOptions["onRetry"];
};

type ChatRequest = {
  chatId: string;
  abortSignal?: AbortSignal | undefined;
  headers?: HeadersInit | undefined;
  body?: object | undefined;
};

export type ChatTransport = {
  sendMessages(
    request: ChatRequest & { messages: unknown[]; trigger: string; messageId: string | undefined },
  ): Promise<ReadableStream<Json>>;
  reconnectToStream(request: ChatRequest): Promise<ReadableStream<Json> | null>;
};

/**
 * `POST API` gets the body that the AI SDK usually sends, and `GET API/CHAT_ID/stream` asks for the answer in progress.
 * Both respond with `{"link": ROUTE}`, or the second with 204. `GET ROUTE` gives a new link to the answer's stream.
 */
export function chatTransport({ api = "/api/chat", fetch: send, onRetry }: ChatTransportOptions = {}): ChatTransport {
  const call: typeof fetch = (url, init) => (send ?? fetch)(url, { cache: "no-store", ...init });

  async function answerOf(response: Response, { abortSignal, headers }: ChatRequest): Promise<ReadableStream<Json>> {
    if (!response.ok) throw new Error((await response.text()) || `the chat's route responded with ${response.status}`);
    const route = (await response.json().catch(() => undefined))?.link;
    if (typeof route !== "string" || route.includes("/v1/stream/")) {
      throw new MillraceError(
        `the chat's route must respond with {"link": ROUTE}, a route of yours that gives links`,
        "no_link",
      );
    }
    const url = response.url ? new URL(route, response.url) : route;
    const canceled = new AbortController();
    const signal = abortSignal ? AbortSignal.any([abortSignal, canceled.signal]) : canceled.signal;
    const chunks = follow((signal) => call(url, { signal, headers: headers ?? {} }), { signal, onRetry });
    return new ReadableStream({
      async pull(controller) {
        const { done, value } = await chunks.next();
        if (done) controller.close();
        else controller.enqueue(value);
      },
      cancel: (reason) => canceled.abort(reason),
    });
  }

  return {
    async sendMessages(request) {
      const { chatId: id, messages, trigger, messageId, abortSignal: signal = null } = request;
      const headers = new Headers(request.headers);
      headers.set("content-type", "application/json");
      const body = JSON.stringify({ ...request.body, id, messages, trigger, messageId });
      return answerOf(await call(api, { method: "POST", headers, body, signal }), request);
    },
    async reconnectToStream(request) {
      const init = { headers: request.headers ?? {}, signal: request.abortSignal ?? null };
      const response = await call(`${api}/${encodeURIComponent(request.chatId)}/stream`, init);
      return response.status === 204 ? null : answerOf(response, request);
    },
  };
}

/** The chunks that end the parts which an attempt has left open. A page would show those as unfinished for ever. */
function endsOf(stored: Json[]): Json[] {
  const [ends, errorText] = [new Map<string, Json>(), "The worker was interrupted."];
  for (const { type, id, toolCallId, toolName, dynamic, preliminary } of stored) {
    const [, kind, event] = /^(text|reasoning)-(start|end)$/.exec(type) ?? [];
    const tool = { toolCallId, dynamic, errorText };
    if (event === "start") ends.set(`${kind} ${id}`, { type: `${kind}-end`, id });
    else if (event === "end") ends.delete(`${kind} ${id}`);
    else if (type === "tool-input-start")
      ends.set(toolCallId, { type: "tool-input-error", ...tool, toolName, input: {} });
    else if (type === "tool-input-available") ends.set(toolCallId, { type: "tool-output-error", ...tool });
    else if (/^tool-(output-|input-error)/.test(type) && !preliminary) ends.delete(toolCallId);
  }
  return [...ends.values()];
}

/**
 * In a worker, writes the rest of an answer and closes it. `generate` gets the text and all UI message chunks that
 * earlier attempts have stored, and returns the chunks that follow. If the model fails or stops before its end, this
 * throws, so that the job is retried.
 */
export async function continueAnswer(
  out: Writer,
  generate: (text: string, stored: Json[]) => AsyncIterable<Json> | Promise<AsyncIterable<Json>>,
): Promise<void> {
  const stored = out.values;
  let isFinished = stored.some((it) => it.type === "finish");
  if (!isFinished) {
    const [ends, step] = [endsOf(stored), [] as Json[]];
    let isCut = false;
    for (const end of ends) await out.write(end);
    const text = stored.map((it) => (it.type === "text-delta" ? it.delta : "")).join("");
    for await (const chunk of await generate(text, [...stored, ...ends])) {
      if (chunk.type === "error" || chunk.type === "abort" || chunk.finishReason === "error") {
        throw new Error(`the model failed: ${chunk.errorText ?? chunk.reason ?? chunk.finishReason ?? "aborted"}`);
      }
      if (chunk.type === "finish-step") {
        // After this chunk, the page would refuse the end of a text.
        const open = endsOf(step.splice(0)).filter((it) => !it.toolCallId);
        for (const end of open) await out.write(end);
        isCut = open.length > 0;
      }
      // The SDK adds this chunk if the provider's stream breaks off.
      if (isCut && chunk.finishReason === "other") break;
      if (!chunk.type.endsWith("-delta")) step.push(chunk);
      isFinished ||= chunk.type === "finish";
      if (chunk.type !== "start" || stored.length === 0) await out.write(chunk);
    }
  }
  if (!isFinished) throw new Error("the model's stream ended before the answer was finished");
  await out.close();
}
