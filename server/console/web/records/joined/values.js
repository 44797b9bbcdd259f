// Finds JSON in a stream's text: one value per record, per line, or per `data:` line of server-sent events.

/** A longer line is not parsed, which bounds the memory for text without line breaks. */
const MAX_LINE = 2 << 20;
const MAX_FAILURES = 20;
const FRAMING = /^(\s*$|data: ?\[DONE\]|(event|id|retry)?:)/;

/** Stands for text that is neither JSON nor part of an event. */
export const OTHER_TEXT = Symbol("other text");

/** @param {string} text @returns {unknown} */
function parse(text) {
  try {
    return JSON.parse(text.replace(/^data:/, ""));
  } catch {
    return OTHER_TEXT;
  }
}

/** Gives up after many lines that only look like JSON, because each costs an exception. @param {string[]} lines */
function valuesOfLines(lines) {
  let failures = 0;
  return lines.flatMap((line) => {
    if (FRAMING.test(line)) return [];
    if (failures === MAX_FAILURES || !/^(data:)?\s*[{["]/.test(line)) return [OTHER_TEXT];
    const value = parse(line);
    if (value === OTHER_TEXT) failures++;
    return [value];
  });
}

/** Returns a function that takes each record's text, and returns the values that end in it. A line may span records. */
export function valueParser() {
  let unfinished = "";
  return (/** @type {string} */ text, afterGap = false) => {
    if (afterGap) unfinished = "";
    // A whole value ends an unfinished line, such as a record of plain text, unless it may be part of an event's data.
    const mayBeWhole =
      !unfinished || text.startsWith("data:") || (/^[{[]\s*["{]/.test(text) && !unfinished.startsWith("data:"));
    const whole = mayBeWhole ? parse(text) : OTHER_TEXT;
    if (whole !== OTHER_TEXT) {
      const values = [...valuesOfLines([unfinished]), whole];
      unfinished = "";
      return values;
    }
    const lines = text.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop() ?? "";
    if (unfinished.length > MAX_LINE) unfinished = "…";
    return valuesOfLines(lines);
  };
}

const MAX_DEPTH = 12;
/** Each string below a key gets its own copy of the path. */
const MAX_PATH = 200;

/**
 * Yields the strings in a value, with paths such as `.choices[].delta.content`. A value that is a string has `.`.
 * @param {unknown} value
 * @param {string} [only] Leaves out all other paths.
 * @returns {Generator<[path: string, text: string]>}
 */
export function* stringsOf(value, only, path = "", depth = 0) {
  if (path.length > MAX_PATH) return;
  if (typeof value === "string" && (only === undefined || only === (path || "."))) yield [path || ".", value];
  if (typeof value !== "object" || value === null || depth === MAX_DEPTH || only?.startsWith(path) === false) return;
  for (const [key, child] of Object.entries(value)) {
    yield* stringsOf(child, only, Array.isArray(value) ? `${path || "."}[]` : `${path}.${key}`, depth + 1);
  }
}
