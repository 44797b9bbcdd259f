/** @import { StreamRecord } from "../../api/types.js" */
/** @import { Hit } from "../match.js" */
import { fill, h } from "../../ui/dom.js";
import { FIELD_LIMITS, RecordBuffer, TEXT_LIMITS } from "../buffer.js";
import { gapNote } from "../row.js";
import { Scroller } from "../scroller.js";
import { ANSWER, fieldDecoder, SEPARATOR, WHOLE } from "./field.js";
import { isLong, passage } from "./passage.js";

/** The bodies of consecutive records, or one field of them, as one text. It takes the place of a `RecordList`. */
export class JoinedText extends Scroller {
  #buffer = new RecordBuffer();
  #decode;
  /** @type {WeakMap<StreamRecord, string>} */
  #texts = new WeakMap();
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

  /** The page's text, without escapes. A gap becomes a line break. */
  get text() {
    return Array.from(this.#runs(undefined), ({ text }) => text).join("\n");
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
      this.#buffer.push(fresh.records);
      this.#read(fresh.records);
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
    const runs = this.#draw({ hit });
    this.element.focus();
    this.#content.querySelector("mark")?.scrollIntoView({ block: "center" });
    return runs.some(({ text, mark }) => mark && mark[1] <= text.length);
  }

  /** @param {RecordBuffer} buffer */
  #replace(buffer) {
    this.#buffer = buffer;
    this.#decode = fieldDecoder(this.field);
    this.#read([...buffer.lead, ...buffer.records]);
  }

  /** @param {StreamRecord[]} records */
  #read(records) {
    for (const record of records) this.#texts.set(record, this.#decode(record));
  }

  /** The runs of text between gaps, and the match in them. @param {Hit | undefined} hit */
  #runs(hit) {
    /** @type {{ first: StreamRecord, text: string, mark?: [number, number] }[]} */
    const runs = [];
    for (const record of this.records) {
      let run = runs.at(-1);
      if (!run || record.afterGap) {
        run = { first: record, text: "" };
        runs.push(run);
      }
      if (hit?.range && hit.seq === record.seq) {
        const from = run.text.length + hit.range.offset;
        run.mark = [from, from + hit.range.length];
      }
      run.text += this.#texts.get(record);
    }
    for (const run of this.field === ANSWER ? runs : []) {
      if (run.text.endsWith(SEPARATOR)) run.text = run.text.slice(0, -SEPARATOR.length);
      if (!run.text.startsWith(SEPARATOR)) continue;
      run.text = run.text.slice(SEPARATOR.length);
      run.mark &&= [run.mark[0] - SEPARATOR.length, run.mark[1] - SEPARATOR.length];
    }
    return runs;
  }

  /**
   * Draws everything anew, since a record can change how the one before it ends, as in a joined emoji.
   * @param {{ live?: boolean, hit?: Hit }} options
   */
  #draw({ live = false, hit } = {}) {
    const runs = this.#runs(hit);
    const none = `These records have no text${this.field === WHOLE ? "" : " in this field"}.`;
    const content = runs.map(({ first, text, mark }) => [
      first.afterGap && gapNote(first.seq),
      text ? passage(text, live, mark) : h("p", { class: "padded muted" }, none),
    ]);
    fill(this.#content, content);
    this.placeholder.hidden = runs.length > 0;
    this.#shortened = live && runs.some(({ text }) => isLong(text));
    return runs;
  }
}
