import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { expect, test } from "@playwright/test";
import { errorFrom } from "../../../console/web/api/errors.js";
import { parseJson, writeJson } from "../../../console/web/api/json.js";
import { EventParser } from "../../../console/web/api/sse.js";
import { href, parseRoute } from "../../../console/web/app/location.js";
import { causes } from "../../../console/web/cell/causes.js";
import { RecordBuffer } from "../../../console/web/records/buffer.js";
import { joinedFinder } from "../../../console/web/records/joined/find.js";
import { matcher } from "../../../console/web/records/match.js";
import { headOf, sizeOf, toBase64, toText } from "../../../console/web/text/bytes.js";
import { duration, localTime } from "../../../console/web/text/format.js";
import { spellInvisible } from "../../../console/web/text/invisible.js";
import { layOutJson } from "../../../console/web/text/json-layout.js";
import { InputError, parseDuration, parseHex, parseTime, parseU64 } from "../../../console/web/text/parse.js";
import { quote } from "../../../console/web/text/shell.js";
import { axisTop, bucketize, periodOf } from "../../../console/web/usage/series.js";

const MAX = 2n ** 64n - 1n;

test("events are the same at every chunk size", () => {
  const text = ": hi\n\nevent: batch\r\nid: 1\r\ndata: a\r\ndata:b\r\n\r\ndata: [DONE]\n\nevent: batch\ndata: cut\n";
  for (let size = 1; size <= text.length; size++) {
    const parser = new EventParser();
    const events = text.match(new RegExp(`.{1,${size}}`, "gs")).flatMap((chunk) => parser.push(chunk));
    expect(events).toEqual([
      { type: "batch", data: "a\nb" },
      { type: "", data: "[DONE]" },
    ]);
  }
});

test("a u64 survives JSON, and strings that look like one are untouched", () => {
  const text = writeJson({ seq_num: MAX, name: '"seq_num":1', absent: undefined, list: [null, 2] });
  expect(parseJson(text)).toEqual({ seq_num: String(MAX), name: '"seq_num":1', list: [null, 2] });
  expect(localTime(MAX)).toBe(String(MAX));
});

test("JSON layout changes only white space", () => {
  const layOut = (text) => Array.from(layOutJson(text, true), ([, token]) => token).join("");
  const value = { a: [1, {}, [], { 'b":': "x\\,{" }], c: null };
  expect(layOut(JSON.stringify(value))).toBe(JSON.stringify(value, null, 2));
  const exact = `{"a":${MAX},"a":1.10,"b":1e999,"c":"\\u0041"}`;
  expect(layOut(exact).replace(/\s/g, "")).toBe(exact);
  expect(layOut("[".repeat(10_000)).length).toBeLessThan(500_000);
});

test("invisible characters are spelled out, but ordinary text stays whole", () => {
  expect(spellInvisible("a\0\n\x1b\u202eb\u200d\ufeff\u{e0041}")).toBe(
    "a\\x00\\n\\x1b\\u{202e}b\\u{200d}\\u{feff}\\u{e0041}",
  );
  const tags = (text) => String.fromCodePoint(...Array.from(text, (letter) => 0xe0000 + letter.charCodeAt(0)));
  const ordinary = [
    "é 日本 👩🏽\u200d💻 ❤\ufe0f\u200d🔥 ☺\ufe0e 1\ufe0f\u20e3 #\ufe0f\u20e3 🇳🇴 🏳\ufe0f\u200d⚧\ufe0f",
    `🏴${tags("gbsct\x7f")}`,
    "می\u200cخواهم PDF\u200cها ه\u200d \u0600١٢",
    "क्\u200dष क्\u200cष ශ්\u200dරී അവന്\u200d র\u200d্য",
    "葛\u{e0100} ∩\ufe00 ᠭ\u180b\u180eᠠ ภาษา\u200bไทย",
  ];
  for (const text of ordinary) expect(spellInvisible(text)).toBe(text);
  // Each has this many characters that hide or reorder text.
  for (const [text, hidden] of [
    [`🏴${tags("secret\x7f")}`, 7],
    [`🏴${tags("gbsct\x7fhi")}`, 2],
    ["❤\ufe0f\ufe0f\u{e0100} 🙂\u200d 1\ufe0f", 4],
    ["葛\u{e0100}\u{e0101} ᠭ\u180b\u180b", 2],
    ["ad\u200cm\u200bi\u00adn\ufe00\u3164", 5],
    ["می\u200c\u200d\u200cخ\u202eو\u2067ا\u061cه\u200fم", 6],
  ])
    expect(spellInvisible(text).match(/\\u/g), text).toHaveLength(hidden);
});

test("a search is literal, and its excerpts are short and keep characters whole", () => {
  const find = (text, body) => matcher(text, false)({ headers: [], body: toBase64(body) });
  expect(find("a.c", "abc")).toBeNull();
  expect(find("[(\\-/*", "x[(\\-/*y")).toMatchObject({ before: "x", match: "[(\\-/*", after: "y" });
  expect(find("É", "e\u0301").match).toBe("é");
  expect(find("é", Uint8Array.of(0xff, 0xc3, 0xa9)).match).toBe("é");
  expect(find("💻", "👩\u200d💻").match).toBe("👩\u200d💻");
  const long = "🙂".repeat(9999);
  expect(find("x", `${long} x ${long}`)).toMatchObject({
    before: `…${"🙂".repeat(29)} `,
    after: ` ${"🙂".repeat(30)}…`,
  });
});

test("a search of joined text finds the same matches however the text is cut, and none across a gap", () => {
  const find = (text, bodies, afterGap = false) => {
    const finder = joinedFinder(text, false);
    const records = bodies.map((body, seq) => ({ seq, headers: [], body: toBase64(body), afterGap }));
    return [...records, null].flatMap((record) => [...finder(record)]);
  };
  const excerpts = (hits) => hits.map(({ before, match, after }) => [before, match, after]);
  const bytes = Buffer.from(Array.from({ length: 40 }, (_, n) => `${"🙂".repeat(n * 3)}(É🙂(e\u0301🙂`).join(""));
  const whole = excerpts(find("(é🙂", [bytes]));
  expect(whole).toHaveLength(80);
  for (const size of [1, 3, 7, 500]) {
    const cut = (_, n) => bytes.subarray(n * size, (n + 1) * size);
    const hits = find("(é🙂", Array.from({ length: Math.ceil(bytes.length / size) }, cut));
    expect(excerpts(hits)).toEqual(whole);
    expect(hits.at(-1).seq).toBe(Math.floor(bytes.lastIndexOf("(") / size));
  }
  expect(find("aa", [..."a".repeat(999)])).toHaveLength(499);
  expect(find("ab", ["aba", "bab"], true).map(({ seq, range }) => `${seq}+${range.offset}`)).toEqual(["0+0", "1+1"]);
});

test("a search never normalizes a long run of combining marks at once", () => {
  const { normalize } = String.prototype;
  let longest = 0;
  String.prototype.normalize = function () {
    longest = Math.max(longest, this.length);
    return normalize.call(this);
  };
  try {
    const marks = `a${"\u0301\u0316".repeat(1000)}`;
    const record = { headers: [], body: toBase64(`${marks} e\u0301`) };
    expect(matcher("é", true)(record).match).toBe("é");
    expect(matcher(marks, true)(record)).not.toBeNull();
  } finally {
    String.prototype.normalize = normalize;
  }
  expect(longest).toBeLessThan(100);
});

test("text cut inside a character is still text", () => {
  expect(["", "a", "ab", "abc"].map((text) => sizeOf(toBase64(text)))).toEqual([0, 1, 2, 3]);
  expect(toText(headOf(toBase64("\ufeffa€"), 5), true)).toBe("\ufeffa");
  expect(toText(headOf(toBase64("a€"), 2))).toBeNull();
});

test("input is parsed exactly or refused", () => {
  expect(parseU64(String(MAX), "")).toBe(MAX);
  expect(parseU64(" 1,200 ", "")).toBe(1200n);
  expect(duration(parseDuration("48h", ""))).toBe("2d");
  expect(parseTime("15m", 1_000_000)).toBe(100_000n);
  expect(parseTime("1970-01-01T01:00:01+01:00", 0)).toBe(1000n);
  expect(parseTime(localTime(1_798_277_151_423), 0)).toBe(1_798_277_151_423n);
  const refused = [
    [parseU64, ["", "-1", "1,5", "1e3", "0x10", String(MAX + 1n)]],
    [parseDuration, ["7", "0d", "1.5h", `${MAX}d`]],
    [parseTime, ["soon", "2026-02-30", "2026-13-01", "2026-01-01 25:00"]],
    [parseHex, ["f", "0g"]],
  ];
  for (const [parse, texts] of refused)
    for (const text of texts) expect(() => parse(text, 0), text).toThrow(InputError);
});

test("names survive the URL and the shell", () => {
  for (const name of ["a/b?c#d%2F&+", 'it\'s $HOME "*" \\ !\n', "~"]) {
    expect(parseRoute(`${href("basins", name)}?x=1`).path).toEqual(["basins", name]);
    expect(execFileSync("sh", ["-c", `printf %s ${quote(name)}`], { encoding: "utf8" })).toBe(name);
  }
});

test("errors tell whether a request may have been applied", () => {
  const maybe = (text) =>
    ["read", "append", "change"].filter((effect) => Object.assign(errorFrom(502, text), { effect }).maybeApplied);
  expect(maybe('{"code":"hot_server"}')).toEqual(["append", "change"]);
  expect(maybe('{"seq_num_mismatch":0}')).toEqual([]);
  expect(maybe('{"code":"unavailable"}')).toEqual(["append", "change"]);
  expect(maybe('{"code":"other"}')).toEqual(["append", "change"]);
  expect(maybe("<h1>Bad Gateway</h1>")).toEqual(["append", "change"]);
});

test("the buffer keeps the newest records within both bounds", () => {
  const kept = (content) => {
    const buffer = new RecordBuffer();
    for (let seq = 0; seq < 1500; seq++) buffer.push([{ seq, headers: [], body: "", ...content }]);
    return [buffer.records[0].seq, buffer.records.length];
  };
  expect(kept({})).toEqual([500, 1000]);
  expect(kept({ body: "x".repeat(1 << 20) })).toEqual([1492, 8]);
  expect(kept({ headers: [["", "x".repeat(9 << 20)]] })).toEqual([1499, 1]);
});

test("a trim drops no record that is appended after it", () => {
  const buffer = new RecordBuffer();
  const trim = { headers: [["", toBase64("trim")]], body: toBase64(Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 99)) };
  buffer.push([{}, trim, {}].map((content, seq) => ({ seq: BigInt(seq), headers: [], body: "", ...content })));
  expect(buffer.records).toMatchObject([{ seq: 2n, afterGap: true }]);
});

test("a lost node comes first, and explains only the replica store on its own disk", () => {
  const conditions = [
    ["channel_unserved", null, ""],
    ...["1", "2"].flatMap((node) =>
      [1, 2].map((store) => ["zone_refuses", node, `replica store ${store} is unreachable`]),
    ),
    ["member_silent", "7", ""],
  ].map(([name, node, why]) => ({ name, node, why, degrades: true }));
  const zones = ["disk://7", "s3://bucket"].map((store, index) => ({ zone: index + 1, store, state: "dark" }));
  expect(causes({ conditions, zones }).map(({ name, nodes, effects }) => [name, nodes, effects.size])).toEqual([
    ["member_silent", ["7"], 1],
    ["channel_unserved", [], 0],
    ["zone_refuses", ["1", "2"], 0],
  ]);
});

test("counters are summed and gauges carried forward", () => {
  const period = periodOf(250_000, 60, 4);
  const points = [
    [0, 9],
    [120, 1],
    [150, 2],
    [240, 5],
  ];
  expect(bucketize(points, period, false)).toEqual([0, 3, 0, 5]);
  expect(bucketize(points, period, true)).toEqual([9, 2, 2, 5]);
  expect([axisTop(0, false), axisTop(530, false), axisTop(1025, true)]).toEqual([2, 600, 2048]);
});

test("the console is under 150 KiB, compressed file by file", () => {
  const root = new URL("../../../console/web/", import.meta.url);
  const files = readdirSync(root, { recursive: true }).filter((name) => /\.(html|js|css|svg)$/.test(name));
  const bytes = files.reduce((sum, name) => sum + gzipSync(readFileSync(new URL(name, root))).length, 0);
  console.log(`${files.length} files, ${(bytes / 1024).toFixed(1)} KiB`);
  expect(files).toContain("main.js");
  expect(bytes).toBeLessThan(150 << 10);
});
