/** @import { StreamRecord, StreamRef } from "../api/types.js" */
/** @import { Finder, Hit } from "./match.js" */
import { Scan } from "../api/scan.js";
import { count, localTime, plural } from "../text/format.js";
import { badge } from "../ui/blocks.js";
import { button, checkbox, input } from "../ui/controls.js";
import { resultDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { inlineForm } from "../ui/form.js";
import { failure, notice } from "../ui/notice.js";
import { joinedFinder } from "./joined/find.js";
import { recordFinder } from "./match.js";
import { scanProgress } from "./progress.js";

const PAGE_SIZE = 200;

/**
 * @typedef {object} Query
 * @property {Scan} scan
 * @property {Finder} find
 * @property {number} found
 * @property {bigint | null} [visited] The last record given to `find`, or null after the end.
 * @property {ReturnType<Finder>} [rest] Its matches that are not listed yet.
 * @property {IteratorResult<Hit, void>} [next] The first of them.
 */

/** The search dialog. Closing it stops the search, but keeps the results for the next time that it opens. */
export class RecordSearch {
  #ref;
  #leave;
  #choose;
  /** @type {string | undefined} The joined field, unless each record is searched by itself. */
  #field;
  #task = new AbortController();
  /** @type {HTMLDialogElement | undefined} */
  #dialog;
  #text = input({ "aria-label": "Text to find", required: true });
  #matchCase = checkbox("Match case");
  #progress = scanProgress();
  #action = h("div", { class: "slot" });
  #problem = h("div", { class: "slot" });
  #hits = h("div", { class: "slot hits", role: "group", "aria-label": "Matches" });
  /** @type {HTMLElement} */
  #focus = this.#text;

  /** @param {StreamRef} ref @param {AbortSignal} leave @param {(hit: Hit) => void} choose */
  constructor(ref, leave, choose) {
    this.#ref = ref;
    this.#leave = leave;
    this.#choose = choose;
  }

  /** Chooses between a field's joined text and each record. A change discards the results. @param {string | undefined} field */
  setJoined(field) {
    this.#text.placeholder = field ? "Text, also across records" : "Text in a body or header";
    if (field === this.#field) return;
    this.#field = field;
    this.#focus = this.#text;
    const started = !this.#progress.element.hidden;
    this.#progress.element.hidden = true;
    for (const slot of [this.#hits, this.#action, this.#problem]) fill(slot);
    if (started && this.#dialog?.open && this.#text.value) this.#start();
  }

  open() {
    this.#dialog = resultDialog(
      "Search this stream",
      inlineForm(() => this.#start(), this.#text, h("button", { class: "button primary" }, "Search")),
      h("div", { class: "row spread" }, this.#matchCase.element, this.#action),
      this.#progress.element,
      this.#problem,
      this.#hits,
    );
    this.#dialog.className = "broad";
    this.#dialog.addEventListener("close", () => this.#task.abort());
    this.#focus.focus();
  }

  #start() {
    fill(this.#hits);
    const [text, matchCase] = [this.#text.value, this.#matchCase.box.checked];
    const find = this.#field ? joinedFinder(text, matchCase, this.#field) : recordFinder(text, matchCase);
    void this.#run({ scan: new Scan(this.#ref), find, found: 0 });
  }

  get #full() {
    return this.#hits.childElementCount === PAGE_SIZE;
  }

  /** @param {Query} query */
  async #run(query) {
    const { scan } = query;
    const task = new AbortController();
    const signal = AbortSignal.any([this.#leave, task.signal]);
    this.#task.abort();
    this.#task = task;
    if (this.#full) fill(this.#hits);
    fill(this.#problem);
    this.#offer(button("Cancel", () => task.abort(), { kind: "small" }));
    const matches = () => (query.found === 1 ? "1 match" : `${count(query.found)} matches`);
    /** @param {Error} [retrying] */
    const progress = (retrying) => this.#progress.show(scan, `Searching… ${matches()} so far.`, retrying);
    progress();
    try {
      await scan.run(signal, (record) => this.#visit(query, record), progress);
    } catch (error) {
      if (!signal.aborted) fill(this.#problem, failure(error));
    }
    if (task !== this.#task) return;
    const done = scan.done && this.#visit(query, null);
    const shown = this.#hits.childElementCount;
    const page = shown < query.found ? ` Showing the last ${shown}.` : "";
    this.#progress.show(scan, `${done ? "Found" : "Stopped after"} ${matches()}.${page}`);
    this.#offer(!done && button(this.#full ? "Next matches" : "Continue", () => this.#run(query), { kind: "small" }));
    if (scan.missed > 0n) {
      const why = "The stream was trimmed, or records expired, during the search.";
      this.#problem.append(notice("warn", `${plural(scan.missed, "record")} could not be searched`, why));
    }
  }

  /** Replaces the button without losing the keyboard focus. @param {HTMLElement | false} action */
  #offer(action) {
    const focused = this.#action.contains(document.activeElement);
    fill(this.#action, action);
    if (focused) (action || this.#text).focus();
  }

  /**
   * Returns false if the page filled up. The scan then repeats this record, unless it is trimmed first.
   * @param {Query} query
   * @param {StreamRecord | null} record
   */
  #visit(query, record) {
    const seq = record?.seq ?? null;
    if (seq !== query.visited) {
      // Matches are left over only if their record was trimmed.
      while (query.next && !query.next.done) query.next = query.rest?.next();
      query.visited = seq;
      query.rest = query.find(record);
      query.next = query.rest.next();
    }
    for (; query.next && !query.next.done; query.next = query.rest?.next()) {
      if (this.#full) return false;
      query.found++;
      this.#list(query.next.value);
    }
    return true;
  }

  /** @param {Hit} hit */
  #list(hit) {
    const { seq, timestamp } = hit;
    const text = h("span", { class: "text" }, hit.before, h("mark", {}, hit.match), hit.after);
    const line = h(
      "button",
      { class: "line", type: "button" },
      h("span", { class: "seq" }, String(seq)),
      h("span", { class: "time" }, localTime(timestamp)),
      h("span", { class: "preview" }, hit.inHeader && badge("header"), text),
    );
    line.addEventListener("click", () => {
      this.#focus = line;
      this.#dialog?.close();
      this.#choose(hit);
    });
    this.#hits.style.setProperty("--digits", String(String(seq).length));
    this.#hits.append(line);
  }
}
