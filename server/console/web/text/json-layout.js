const TOKEN = /("[^"\\]*(?:\\[\s\S][^"\\]*)*"?)(\s*:)?|\{\s*\}|\[\s*\]|[{}[\],]|[^\s"{}[\],]+/g;
const MAX_INDENT = 20;

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Lays out valid JSON, or the start of it. Only white space changes: numbers, escapes and repeated keys stay as written.
 * @param {string} text
 * @param {boolean} multiline
 * @returns {Generator<[kind: "key" | "string" | "literal" | "syntax", text: string]>}
 */
export function* layOutJson(text, multiline) {
  let depth = 0;
  const line = () => (multiline ? `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}` : "");
  for (const [token, string, colon] of text.matchAll(TOKEN)) {
    if (string) {
      yield [colon ? "key" : "string", string];
      if (colon) yield ["syntax", ": "];
    } else if (token === "{" || token === "[") {
      depth++;
      yield ["syntax", token + line()];
    } else if (token === "}" || token === "]") {
      depth--;
      yield ["syntax", line() + token];
    } else if (token === ",") yield ["syntax", `,${line() || " "}`];
    else if (/^[{[]/.test(token)) yield ["syntax", token.replace(/\s/g, "")];
    else yield ["literal", token];
  }
}
