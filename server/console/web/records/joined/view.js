/** @import { StreamRecord } from "../../api/types.js" */
/** @import { Hit } from "../match.js" */
/** @import { Piece } from "./field.js" */
import { fill, h } from "../../ui/dom.js";
import { FIELD_LIMITS, RecordBuffer, TEXT_LIMITS } from "../buffer.js";
import { gapNote } from "../row.js";
import { Scroller } from "../scroller.js";
import { fieldDecoder, WHOLE } from "./field.js";
import { isLong, passage } from "./passage.js";

/** Stands between the messages of an answer. */
const SEPARATOR = "\n\n";

/** The bodies of consecutive records, or one field of them, as one text. It takes the place of a `RecordList`. */
export class JoinedText extends Scroller {
  #buffer = new RecordBuffer();
  #decode;
  /** @type {WeakMap<StreamRecord, Piece[]>} */
  #pieces = new WeakMap();
  #content;
  #shortened = false;

  /** @param {string} field @param {() => void} inspect Called when the user turns to the text or scrolls back. */
  constructor(field, inspect) {
    const content = h("div");
    super("Joined text", content, inspect);
    this.field = field;
    this.limits = field === WHOLE ? TEXT_LIMITS : FIELD_LIMITS;
    this.#decode = fieldDecoder(field);
    this.#content = content;
    content.addEventListener("pointerdown", inspect);
  }

  get records() {
    return this.#buffer.records;
  }

  /** The page's text, without escapes. */
  get text() {
    return this.#join(undefined).text;
  }

  /** Replaces all records. @param {StreamRecord[]} records @param {boolean} atEnd @param {StreamRecord[]} lead */
  show(records, atEnd, lead = []) {
    const buffer = new RecordBuffer(this.limits);
    buffer.lead = lead;
    buffer.push(records);
    this.#replace(buffer);
    this.#draw();
    this.scroll(0);
    if (atEnd) this.scrollToEnd();
  }

  /** Adds live records. @param {RecordBuffer} fresh */
  extend(fresh) {
    if (fresh.overflowed) this.#replace(fresh);
    else {
      this.#buffer.trim(fresh.head);
      this.#buffer.push(fresh.records);
      const [first] = this.records;
      // After a trim, the removed records must not contribute the start of a character or a line.
      if (first?.afterGap && !this.#pieces.has(first)) this.#replace(this.#buffer);
      else this.#read(fresh.records);
    }
    this.#draw({ live: true });
    this.scrollToEnd();
  }

  /** Draws the text that was left out while following. */
  complete() {
    if (this.#shortened) this.growUpward(() => this.#draw());
  }

  /** Highlights a match and scrolls to it. Returns whether all of it is on this page. @param {Hit} hit */
  mark(hit) {
    const isWhole = this.#draw({ hit });
    this.element.focus();
    this.#content.querySelector("mark")?.scrollIntoView({ block: "center" });
    return isWhole;
  }

  /** @param {RecordBuffer} buffer */
  #replace(buffer) {
    this.#buffer = buffer;
    this.#decode = fieldDecoder(this.field);
    this.#read([...buffer.lead, ...buffer.records]);
  }

  /** @param {StreamRecord[]} records */
  #read(records) {
    for (const record of records) this.#pieces.set(record, this.#decode(record));
  }

  /** The text of each message in the order of their first words, and the match in it. @param {Hit | undefined} hit */
  #join(hit) {
    /** @type {Map<number, string>} */
    const messages = new Map();
    /** @type {{ message: number, at: number } | undefined} */
    let start;
    for (const record of this.records) {
      let offset = hit?.range && hit.seq === record.seq ? hit.range.offset : -1;
      for (const { message, text } of this.#pieces.get(record) ?? []) {
        const before = messages.get(message) ?? "";
        if (offset >= 0 && offset < text.length) start = { message, at: before.length + offset };
        offset -= text.length;
        if (text) messages.set(message, before + text);
      }
    }
    let text = "";
    /** @type {[from: number, to: number] | undefined} */
    let mark;
    let isWhole = false;
    for (const [message, part] of messages) {
      if (text) text += SEPARATOR;
      if (hit?.range && start?.message === message) {
        const end = start.at + hit.range.length;
        mark = [text.length + start.at, text.length + Math.min(end, part.length)];
        isWhole = end <= part.length;
      }
      text += part;
    }
    return { text, mark, isWhole };
  }

  /**
   * Draws everything anew, since a record can change how the one before it ends, as in a joined emoji. Returns whether
   * all of the match is drawn.
   * @param {{ live?: boolean, hit?: Hit }} options
   */
  #draw({ live = false, hit } = {}) {
    const { text, mark, isWhole } = this.#join(hit);
    const [first] = this.records;
    const none = `These records have no text${this.field === WHOLE ? "" : " in this field"}.`;
    const content = first && [
      first.afterGap && gapNote(first.seq),
      text ? passage(text, live, mark) : h("p", { class: "padded muted" }, none),
    ];
    fill(this.#content, content);
    this.placeholder.hidden = first !== undefined;
    this.#shortened = live && isLong(text);
    return isWhole;
  }
}
