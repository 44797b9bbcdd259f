// Joining one field of JSON records, and recognizing a model's answer.
import { ANSWER, detectAnswer, fieldDecoder, fieldsOf } from "../../../console/web/records/joined/field.js";
import { BASE64, base64, expect, streamRoute, test } from "./support.js";

const WORDS = ["Your", " order left", " Zürich 🌊"];
const TEXT = WORDS.join("");
const chunk = (content) => ({ content, type: "AIMessageChunk", id: "run-1" });
const langGraph = (wrap) => [
  ...WORDS.map((word) => wrap(chunk(word))),
  wrap({ content: "tool output", type: "tool" }),
  wrap({ ...chunk(""), chunk_position: "last" }),
];
const pydanticPart = (event_kind, part_kind, content) => ({ index: 0, part: { content, part_kind }, event_kind });
const pydanticDelta = (part_delta_kind, content_delta) => ({
  delta: { content_delta, part_delta_kind },
  event_kind: "part_delta",
});

/** One message of each library, with the events that must not be shown. */
const MESSAGES = [
  [
    "AI SDK",
    { type: "reasoning-delta", id: "0", delta: "Hmm" },
    { type: "text-start", id: "1" },
    ...WORDS.map((delta) => ({ type: "text-delta", id: "1", delta })),
    { type: "text-end", id: "1" },
    { type: "finish" },
  ],
  [
    "AG-UI",
    { type: "TOOL_CALL_ARGS", delta: "{}" },
    { type: "TEXT_MESSAGE_START", role: "assistant" },
    ...WORDS.map((delta) => ({ type: "TEXT_MESSAGE_CONTENT", delta, content: "everything so far" })),
    { type: "TEXT_MESSAGE_END" },
    { type: "RUN_FINISHED" },
  ],
  [
    "OpenAI",
    { choices: [{ index: 1, delta: { content: "another choice" } }] },
    ...WORDS.map((content) => ({ choices: [{ index: 0, delta: { content }, finish_reason: null }] })),
    { choices: [{ index: 0, delta: {}, finish_reason: "stop" }] },
    { choices: [], usage: {} },
  ],
  [
    "OpenAI",
    { type: "response.function_call_arguments.delta", delta: "{}" },
    ...WORDS.map((delta) => ({ type: "response.output_text.delta", delta })),
    { type: "response.output_text.done", text: TEXT },
  ],
  [
    "Anthropic",
    { type: "content_block_delta", delta: { type: "thinking_delta", thinking: "Hmm" } },
    ...WORDS.flatMap((text) => [
      { type: "content_block_delta", delta: { type: "text_delta", text } },
      { type: "content_block_stop" },
    ]),
    { type: "message_stop" },
  ],
  ["LangGraph", ...langGraph((message) => message)],
  ["LangGraph", ...langGraph((message) => ["messages", [message, { langgraph_node: "agent" }]])],
  ["LangGraph", ...langGraph((message) => ({ type: "messages", ns: [], data: [message, {}] }))],
  ["LangGraph", ...langGraph(({ type, ...kwargs }) => ({ lc: 1, id: ["langchain_core", "messages", type], kwargs }))],
  ["LangGraph", ...langGraph((message) => ({ ...message, content: [{ type: "text", text: message.content }] }))],
  [
    "LangGraph",
    ...langGraph((message) => ({ event: "on_chat_model_stream", data: { chunk: message } })),
    { event: "on_chain_stream", data: { chunk: chunk(TEXT) } },
  ],
  [
    "Pydantic AI",
    pydanticPart("part_start", "thinking", "Hmm"),
    pydanticDelta("thinking", ", so"),
    pydanticPart("part_start", "text", WORDS[0]),
    ...WORDS.slice(1).map((word) => pydanticDelta("text", word)),
    pydanticPart("part_end", "text", TEXT),
  ],
];
const AI_SDK = MESSAGES[0].slice(1);

const json = (event) => JSON.stringify(event);
const sse = (event) => `data: ${json(event)}\n\n`;
const records = (bodies, first = 0) =>
  bodies.map((body, index) => ({ seq: BigInt(first + index), headers: [], body: base64(body) }));
const messages = (field, bodies) => {
  const pieces = records(bodies).flatMap(fieldDecoder(field));
  const texts = Map.groupBy(pieces, ({ message }) => message).values();
  return Array.from(texts, (each) => each.map(({ text }) => text).join("")).filter(Boolean);
};
const join = (field, bodies) => messages(field, bodies).join("|");
const cut = (text, size, bytes = Buffer.from(text)) =>
  Array.from({ length: Math.ceil(bytes.length / size) }, (_, index) =>
    bytes.subarray(index * size, (index + 1) * size),
  );

test("each library's answer is recognized, as JSON and as server-sent events", () => {
  for (const [library, ...events] of MESSAGES) {
    for (const bodies of [events.map(json), [...events.map(sse), "data: [DONE]\n\n"]]) {
      expect(detectAnswer(records(bodies)), bodies[0]).toBe(library);
      expect(join(ANSWER, [...bodies, ...bodies]), bodies[0]).toBe(`${TEXT}|${TEXT}`);
    }
  }
  const plain = WORDS.map((delta) => json({ delta }));
  expect([detectAnswer(records(plain)), join(ANSWER, plain)]).toEqual(["plain deltas", TEXT]);
});

test("messages with different IDs stay apart in each library", () => {
  for (const delta of [
    (id, delta) => ({ type: "text-delta", id, delta }),
    (messageId, delta) => ({ type: "TEXT_MESSAGE_CHUNK", messageId, delta }),
    (id, content) => ({ id, choices: [{ delta: { content } }] }),
    (item_id, delta) => ({ type: "response.output_text.delta", item_id, delta }),
    (id, content) => ({ ...chunk(content), id }),
  ]) {
    const events = [delta("a", "1"), delta("b", "x"), delta("a", "2"), delta("b", "y"), delta(undefined, "z")];
    expect(messages(ANSWER, events.map(json)), json(events[0])).toEqual(["12", "xyz"]);
  }
});

test("lines and events give the same text wherever records cut them", () => {
  const events = MESSAGES[2].slice(1);
  const named = events.map((event) => `: ping\r\nevent: delta\r\ndata:${json(event)}\r\n\r\n`).join("");
  for (let size = 1; size <= named.length; size++) {
    expect(join(ANSWER, cut(named, size)), `size ${size}`).toBe(TEXT);
    expect(join(ANSWER, cut(`${events.map(json).join("\n")}\n`, size)), `size ${size}`).toBe(TEXT);
  }
  expect(detectAnswer(records(cut(named.slice(40), 7), 5))).toBe("OpenAI");
});

test("other text and other JSON are not taken for an answer", () => {
  const event = AI_SDK[2];
  for (const bodies of [
    ["An event looks like this:\n", sse(event)],
    ["hello", json(event)],
    [sse(event), "That was one.\n"],
    [json({ delta: "x", content: "y", text: "z", choices: "many" }), "null", "[1,[]]", '"a"'],
    [`${"[".repeat(5000)}${"]".repeat(5000)}`],
  ]) {
    expect(detectAnswer(records(bodies)), bodies[0].slice(0, 50)).toBeNull();
    expect(fieldsOf(records(bodies)).length).toBeLessThan(9);
  }
});

test("a record cannot make the search for fields long", () => {
  const keys = (count) => Object.fromEntries(Array.from({ length: count }, (_, key) => [`k${key}`, "x"]));
  expect(fieldsOf(records([JSON.stringify({ ["k".repeat(20_000)]: keys(5), a: "x" })]))).toEqual([".a"]);
  expect(fieldsOf(records([JSON.stringify(keys(5000))]))).toHaveLength(1000);
  expect(fieldsOf(records([`${"{\n".repeat(100)}{"late":"x"}\n`]))).toEqual([]);
});

test("a path joins its strings and skips everything else", () => {
  const bodies = [
    '{"a":{"b":"1"},"ab":"x"}',
    "{broken",
    '{\n "a": {"b": "2"}\n}',
    '{"a":{"b":3},"c":["4","5"]}',
    '"6"',
  ];
  expect(fieldsOf(records(bodies))).toEqual([".a.b", ".c[]", ".ab", "."]);
  expect([".a.b", ".c[]", ".", ".a"].map((field) => join(field, bodies))).toEqual(["12", "45", "6", ""]);
});

const shown = (page) => expect.poll(() => page.locator(".passage").allTextContents());

test("an answer is shown, searched and copied as text, and the field can be changed", async ({
  ui,
  page,
  context,
  cluster,
  stream,
}) => {
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  const markup = { type: "text-delta", delta: "<b>bold</b>\u202e", "<i>key</i>": "odd" };
  const fence = { headers: [["", "fence"]], body: "session" };
  await stream.append([fence, ...[...AI_SDK, markup].map(sse), "data: [DONE]\n\n", fence]);
  await ui.open(cluster, stream.route);
  await shown(page).toEqual([`${TEXT}\n\n<b>bold</b>\\u{202e}`]);
  const field = ui.field("Field to join");
  await expect(field.locator(":checked")).toHaveText("Answer (AI SDK)");
  await ui.button("Copy: joined text").click();
  expect(await page.evaluate(() => navigator.clipboard.readText())).toBe(`${TEXT}\n\n<b>bold</b>\u202e`);

  const search = async (text, result) => {
    await ui.button("Search").click();
    await ui.field("Text to find").fill(text);
    await page.keyboard.press("Enter");
    await expect(ui.dialog).toContainText(result);
  };
  await search("text-delta", "Found 0 matches");
  await page.keyboard.press("Escape");
  await search("left zürich", "Found 1 match");
  await ui.dialog.locator("mark").click();
  await expect(page.locator(".passage mark")).toHaveText("left Zürich");

  const options = await field.locator("option").allTextContents();
  await field.selectOption({ label: ".<i>key</i>" });
  await shown(page).toEqual(["odd"]);
  await expect(field.locator("option")).toHaveText(options);
  await page.reload();
  await shown(page).toEqual(["odd"]);
  await field.selectOption("none");
  await expect(page.locator(".passage")).toContainText('data: {"type":"reasoning-delta"');
  await search("text-delta", "Found 4 matches");
});

test("interleaved answers are shown and searched one by one", async ({ ui, page, cluster, stream }) => {
  const delta = (id, delta) => sse({ type: "text-delta", id, delta });
  await stream.append([
    delta("a", "one "),
    delta("a", "two ") + delta("b", "two "),
    delta("a", "up"),
    delta("b", "down"),
  ]);
  await ui.open(cluster, stream.route);
  await shown(page).toEqual(["one two up\n\ntwo down"]);
  await ui.button("Search").click();
  await ui.field("Text to find").fill("wo down");
  await page.keyboard.press("Enter");
  await ui.dialog.locator("mark").click();
  await expect(page.locator(".passage mark")).toHaveText("wo down");
});

test("a stream that is followed before its first word turns to the answer", async ({ ui, page, cluster, api }) => {
  const basin = await api.createBasin();
  await api.request("PUT", `/b/${basin}/v1/stream/chat`, { headers: { "content-type": "application/json" } });
  const append = (events) => api.append(basin, "chat", events.map(json));
  await append(AI_SDK.slice(0, 2));
  await ui.open(cluster, `${streamRoute(basin, "chat")}?follow=1`);
  await expect(ui.live).toHaveText("Live");
  await expect(ui.rows).toHaveCount(2);
  await append(AI_SDK.slice(2, 3));
  await shown(page).toEqual(["Your"]);
  await append(AI_SDK.slice(3));
  await shown(page).toEqual([TEXT]);
  await page.getByRole("radio", { name: "JSON" }).check();
  await append(AI_SDK);
  await expect(ui.rows).toHaveCount(2 * AI_SDK.length);
  await expect(ui.field("Field to join")).toBeHidden();
});

test("a page that starts inside an event shows that event's text", async ({ ui, page, cluster, stream }) => {
  const events = AI_SDK.slice(2).map(sse).join("");
  await stream.append(
    [events.slice(0, 20), events.slice(20)].map((part) => ({ body: base64(part) })),
    BASE64,
  );
  await ui.open(cluster, `${stream.route}?seq=1`);
  await shown(page).toEqual([TEXT]);
});
