// Recognizes a model's answer in the events of common libraries. Reasoning and tool calls often use the same field as
// the answer, so each library's event types decide what belongs to it.

/**
 * `boundary` is truthy if a message ends after `text`. `id` names the message, if the event does.
 * @typedef {{ text?: unknown, boundary?: unknown, id?: unknown }} Match
 */
/** @typedef {{ library: string, text: string, boundary: boolean, id: string }} Delta */

/** @param {unknown} value @param {(string | number)[]} path @returns {unknown} */
const at = (value, ...path) =>
  path.reduce((parent, key) => (typeof parent === "object" && parent ? Reflect.get(parent, key) : undefined), value);

/** @param {unknown} value @param {string[]} types */
const hasType = (value, ...types) => types.some((type) => type === at(value, "type"));

/** @param {unknown} value @returns {unknown[]} */
const items = (value) => (Array.isArray(value) ? value : []);

/** @type {Record<string, (event: object) => Match>} */
const LIBRARIES = {
  "AI SDK": (event) => ({
    text: hasType(event, "text-delta") && (at(event, "delta") ?? at(event, "text")),
    boundary: hasType(event, "text-start", "text-end"),
    id: at(event, "id"),
  }),
  "AG-UI": (event) => ({
    text: hasType(event, "TEXT_MESSAGE_CONTENT", "TEXT_MESSAGE_CHUNK") && at(event, "delta"),
    boundary: hasType(event, "TEXT_MESSAGE_START", "TEXT_MESSAGE_END", "RUN_FINISHED"),
    id: at(event, "messageId"),
  }),
  OpenAI(event) {
    const choice = items(at(event, "choices")).find((each) => !at(each, "index"));
    return {
      text: hasType(event, "response.output_text.delta") ? at(event, "delta") : at(choice, "delta", "content"),
      boundary: hasType(event, "response.output_text.done") || at(choice, "finish_reason"),
      id: at(event, "item_id") ?? at(event, "id"),
    };
  },
  // Citations split a sentence into several text blocks, so the end of a block is no boundary.
  Anthropic: (event) => ({
    text: hasType(event, "content_block_delta") && at(event, "delta", "text"),
    boundary: hasType(event, "message_start", "message_stop") || hasType(at(event, "content_block"), "server_tool_use"),
  }),
  LangGraph(event) {
    const serialized = items(at(event, "id")).at(-1) === "AIMessageChunk";
    const chunk = serialized ? at(event, "kwargs") : hasType(event, "AIMessageChunk") && event;
    const content = at(chunk, "content");
    const blocks = items(content).map((block) => (hasType(block, "text") ? at(block, "text") : block));
    return {
      text: Array.isArray(content) ? blocks.filter((block) => typeof block === "string").join("") : content,
      boundary: at(chunk, "chunk_position") === "last",
      id: at(chunk, "id"),
    };
  },
  // The first words of a part come with its start.
  "Pydantic AI"(event) {
    const kind = at(event, "event_kind");
    if ((at(event, "part", "part_kind") ?? at(event, "delta", "part_delta_kind")) !== "text") return {};
    return {
      text: kind === "part_start" ? at(event, "part", "content") : at(event, "delta", "content_delta"),
      boundary: kind === "part_end",
    };
  },
  // Beside other fields, `delta` could mean anything.
  "plain deltas": (event) => ({ text: Object.keys(event).length === 1 && at(event, "delta") }),
};

const MAX_ENVELOPES = 4;

/** The parts of an answer in an event, or in the arrays and `data` fields that wrap it. @param {unknown} event @returns {Delta[]} */
export function deltasOf(event, depth = 0) {
  if (typeof event !== "object" || event === null || depth > MAX_ENVELOPES) return [];
  if (Array.isArray(event)) return event.flatMap((each) => deltasOf(each, depth + 1));
  for (const [library, match] of Object.entries(LIBRARIES)) {
    const found = match(event);
    const text = typeof found.text === "string" ? found.text : "";
    const id = typeof found.id === "string" ? found.id : "";
    if (text || found.boundary) return [{ library, text, boundary: Boolean(found.boundary), id }];
  }
  // LangGraph's other events repeat the model's chunks.
  const inner = at(event, "event") === "on_chat_model_stream" ? at(event, "data", "chunk") : at(event, "data");
  return deltasOf(inner, depth + 1);
}
