/** @import { StreamRecord } from "../api/types.js" */
import { h } from "../ui/dom.js";
import { RecordBuffer, ROW_LIMITS } from "./buffer.js";
import { columnHeads, recordRow } from "./row.js";
import { Scroller } from "./scroller.js";

const ROW_PX = 28;
const ROWS_PER_FRAME = 50;

/** The scrolling list. Its rows are always the newest of its records, with none left out in between. */
export class RecordList extends Scroller {
  limits = ROW_LIMITS;
  #buffer = new RecordBuffer();
  /** @type {Map<StreamRecord, HTMLElement>} */
  #rows = new Map();
  #list;
  #format;
  #completing = 0;

  /** @param {string} format @param {() => void} inspect Called when the user turns to a record or scrolls back. */
  constructor(format, inspect) {
    const list = h("ol", { class: "records" });
    super("Records. Use the arrow keys to select one.", [columnHeads(), list], inspect);
    this.#list = list;
    this.#format = format;
    this.#list.addEventListener("focusin", inspect);
    this.#list.addEventListener("click", inspect);
    this.element.addEventListener("keydown", (event) => this.#move(event));
  }

  get records() {
    return this.#buffer.records;
  }

  /** Replaces all records. @param {StreamRecord[]} records @param {boolean} atEnd */
  show(records, atEnd) {
    this.#buffer = new RecordBuffer();
    this.#buffer.push(records);
    this.#draw(this.records);
    this.scroll(0);
    if (atEnd) this.scrollToEnd();
  }

  /** Adds live records. If more arrived than fit on the screen, only those that fit get a row. @param {RecordBuffer} fresh */
  extend(fresh) {
    const fit = Math.ceil(this.element.clientHeight / ROW_PX) + 10;
    const wanted = fresh.records.length > fit ? fit : this.#rows.size + fresh.records.length;
    if (fresh.overflowed) this.#buffer = fresh;
    else {
      this.#buffer.trim(fresh.head);
      this.#buffer.push(fresh.records);
    }
    this.#draw(this.records.slice(-Math.min(wanted, 3 * fit)));
    this.scrollToEnd();
  }

  /** Expands and focuses a record, if it is shown. @param {bigint} seq */
  expand(seq) {
    const record = this.records.find((each) => each.seq === seq);
    const line = record && this.#rows.get(record)?.querySelector("summary");
    line?.focus();
    line?.click();
  }

  /** Gives every record a row, a few per frame, without moving what is on the screen. */
  complete() {
    this.growUpward(() => this.#draw(this.records.slice(-this.#rows.size - ROWS_PER_FRAME)));
    if (this.#rows.size < this.records.length) this.#completing = requestAnimationFrame(() => this.complete());
  }

  /** @param {string} format */
  setFormat(format) {
    if (format === this.#format) return;
    this.#format = format;
    for (const [record, old] of this.#rows) {
      const row = recordRow(record, format, old.querySelector("details")?.open);
      old.replaceWith(row);
      this.#rows.set(record, row);
    }
  }

  /** Keeps existing rows in place, and with them the focus and the selection. @param {StreamRecord[]} records */
  #draw(records) {
    cancelAnimationFrame(this.#completing);
    const rows = new Map(records.map((record) => [record, this.#rows.get(record) ?? recordRow(record, this.#format)]));
    for (const [record, row] of this.#rows) if (!rows.has(record)) row.remove();
    let next = this.#list.firstChild;
    for (const row of rows.values()) {
      if (row === next) next = row.nextSibling;
      else this.#list.insertBefore(row, next);
    }
    this.#rows = rows;
    this.placeholder.hidden = rows.size > 0;
    this.element.style.setProperty("--digits", String(Math.max(String(records.at(-1)?.seq ?? 0).length, 3)));
  }

  /** @param {KeyboardEvent} event */
  #move(event) {
    const lines = [...this.#list.querySelectorAll("summary")];
    const at = lines.indexOf(/** @type {HTMLElement} */ (event.target));
    if (at < 0 && event.target !== this.element) return;
    const last = lines.length - 1;
    const target = lines[{ ArrowDown: at + 1, ArrowUp: at < 0 ? last : at - 1, Home: 0, End: last }[event.key] ?? -1];
    if (!target) return;
    event.preventDefault();
    target.focus();
  }
}
