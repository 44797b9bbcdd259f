/** @import { StreamRecord } from "../../api/types.js" */
/** @import { Hit } from "../match.js" */
import { fill, h } from "../../ui/dom.js";
import { RecordBuffer, TEXT_LIMITS } from "../buffer.js";
import { gapNote } from "../row.js";
import { Scroller } from "../scroller.js";
import { recordDecoder } from "./decode.js";
import { isLong, passage } from "./passage.js";

/** The bodies of consecutive records as one text. It takes the place of a `RecordList`. */
export class JoinedText extends Scroller {
  limits = TEXT_LIMITS;
  #buffer = new RecordBuffer(TEXT_LIMITS);
  #content;
  #shortened = false;

  /** @param {() => void} inspect Called when the user turns to the text or scrolls back. */
  constructor(inspect) {
    const content = h("div");
    super("Joined text", content, inspect);
    this.#content = content;
    content.addEventListener("pointerdown", inspect);
  }

  get records() {
    return this.#buffer.records;
  }

  /** Replaces all records. @param {StreamRecord[]} records @param {boolean} atEnd @param {StreamRecord[]} lead */
  show(records, atEnd, lead = []) {
    this.#buffer = new RecordBuffer(TEXT_LIMITS);
    this.#buffer.lead = lead;
    this.#buffer.push(records);
    this.#draw();
    this.scroll(0);
    if (atEnd) this.scrollToEnd();
  }

  /** Adds live records. @param {RecordBuffer} fresh */
  extend(fresh) {
    if (fresh.overflowed) this.#buffer = fresh;
    else this.#buffer.push(fresh.records);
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

  /** The runs of text between gaps, and the match in them. @param {Hit | undefined} hit */
  #runs(hit) {
    const decode = recordDecoder();
    for (const record of this.#buffer.lead) decode(record);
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
      run.text += decode(record);
    }
    return runs;
  }

  /**
   * Draws everything anew, since a record can change how the one before it ends, as in a joined emoji.
   * @param {{ live?: boolean, hit?: Hit }} options
   */
  #draw({ live = false, hit } = {}) {
    const runs = this.#runs(hit);
    const content = runs.map(({ first, text, mark }) => [
      first.afterGap && gapNote(first.seq),
      text ? passage(text, live, mark) : h("p", { class: "padded muted" }, "These records have no text."),
    ]);
    fill(this.#content, content);
    this.placeholder.hidden = runs.length > 0;
    this.#shortened = live && runs.some(({ text }) => isLong(text));
    return runs;
  }
}
