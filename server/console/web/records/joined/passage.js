// Draws long text in blocks, so that the browser lays out only those near the screen. A megabyte at once would freeze it.
import { splitInvisible } from "../../text/invisible.js";
import { h } from "../../ui/dom.js";

const BLOCK_CHARS = 8000;
/** The blocks at the end that are always laid out. They fill more than a screen. */
const END_BLOCKS = 4;
/** Beyond this, a block's escapes get no highlight, so that binary data cannot flood the page with elements. */
const MAX_NODES = 200;

/** Line breaks and tabs take effect, and other invisible characters are spelled out. @param {string} text */
function textNodes(text) {
  const nodes = [];
  let plain = "";
  for (const [position, piece] of text.split(/(\r\n|[\n\t]+)/).entries()) {
    for (const [index, part] of (position % 2 ? [piece] : splitInvisible(piece)).entries()) {
      if (index % 2 && nodes.length < MAX_NODES) {
        nodes.push(new Text(plain), h("span", { class: "invisible" }, part));
        plain = "";
      } else plain += part;
    }
  }
  return [...nodes, new Text(plain)];
}

/** Cuts after a line if possible, or else after a word or a character. @param {string} text */
function* blocksOf(text) {
  for (let start = 0, end = 0; start < text.length; start = end) {
    const most = text.slice(start, start + BLOCK_CHARS).replace(/[\ud800-\udbff]$/, "");
    const boundary = start + most.length < text.length && (most.lastIndexOf("\n") + 1 || most.lastIndexOf(" ") + 1);
    end = start + (boundary || most.length);
    yield { start, end };
  }
}

/** Whether `onlyEnd` may leave out some of this text. Any two blocks exceed the size of one. @param {string} text */
export const isLong = (text) => text.length > (END_BLOCKS / 2) * BLOCK_CHARS;

/**
 * @param {string} text
 * @param {boolean} onlyEnd
 * @param {[from: number, to: number]} [mark] The part to highlight.
 */
export function passage(text, onlyEnd, mark) {
  const blocks = [...blocksOf(text)].slice(onlyEnd ? -END_BLOCKS : 0).map(({ start, end }, index, all) => {
    const [from = end, to = end] = mark?.map((at) => Math.min(Math.max(at, start), end)) ?? [];
    // Scrolling to the end or to the mark needs the true heights around it.
    const measured = index >= all.length - END_BLOCKS || (mark && Math.abs(mark[0] - start) < 2 * BLOCK_CHARS);
    return h(
      "pre",
      { class: !measured && "deferred" },
      textNodes(text.slice(start, from)),
      from < to && h("mark", {}, textNodes(text.slice(from, to))),
      textNodes(text.slice(to, end)),
    );
  });
  return h("div", { class: "passage" }, blocks);
}
