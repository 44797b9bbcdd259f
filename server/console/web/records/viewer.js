/** @import { StreamRecord, StreamRef } from "../api/types.js" */
/** @import { QueryChanges, View } from "../app/location.js" */
/** @import { Hit } from "./match.js" */

import { describeStream, findStream, UNUSABLE } from "../api/describe.js";
import { ApiError, hasCode } from "../api/errors.js";
import { checkSameStream, recreated } from "../api/follow.js";
import { peek, recordBefore, tailOf } from "../api/records.js";
import { keyOf, setKey } from "../api/session.js";
import { poll } from "../api/sleep.js";
import { setQuery } from "../app/location.js";
import { firstCommands } from "../basins/first-commands.js";
import { expiryText, prefixText, retentionText } from "../config/fields.js";
import { capitalize, localMinute } from "../text/format.js";
import { empty, facts, muted, named, row } from "../ui/blocks.js";
import { button, enable, segmented } from "../ui/controls.js";
import { copyButton } from "../ui/copy.js";
import { fill, h } from "../ui/dom.js";
import { failure } from "../ui/notice.js";
import { RecordBuffer, TEXT_LIMITS } from "./buffer.js";
import { commandName } from "./content.js";
import { followControl, positionForm } from "./controls.js";
import { FORMATS, formatOfContent, formatOfType } from "./format.js";
import { ANSWER, detectAnswer, WHOLE } from "./joined/field.js";
import { fieldPicker } from "./joined/picker.js";
import { JoinedText } from "./joined/view.js";
import { keyBar } from "./key.js";
import { RecordList } from "./list.js";
import { liveTail } from "./live.js";
import { readLead, readPage } from "./paging.js";
import { RecordSearch } from "./search.js";

/**
 * An unusable stream is missing, replaced, being imported or a queue. A locked one is encrypted, and its key is not known.
 * @typedef {{ phase: "open" | "closed" | "watch" | "unusable", locked: boolean }} StreamState
 */
/** @typedef {(isListed: boolean) => void} OnQueue A queue has no records, so the viewer ends. */

const POLL_MS = 5000;
/** Records shown before a match in joined text. Fewer than a page of rows, so that the other formats show it too. */
const BEFORE_MATCH = 50n;
const LATEST = { seq: null, time: null, before: null, follow: null };

/** @param {string | undefined} inEffect @param {string | null | undefined} configured */
function storageText(inEffect, configured) {
  // Express is the default, so it does not show that anyone asked for it.
  const overridden = configured === "standard" && inEffect !== configured;
  return inEffect && [capitalize(inEffect), overridden && muted(" (Standard requested)")];
}

const noRecordsHere = () =>
  empty("No records here", "This position is past the end, or its records were trimmed or have expired.");

/** A stream's records: one page of them, or the live tail. */
export class RecordViewer {
  #ref;
  #view;
  #onState;
  #onQueue;
  /** @type {StreamState} */
  #state = { phase: "unusable", locked: false };
  /** @type {RecordList | JoinedText} */
  #list = new RecordList("text", () => this.#pause());
  #formats = segmented("Format", FORMATS, "", (format) => {
    setQuery(this.#view, { format });
    if (!this.#setFormat(format)) return;
    // A joined page is longer, so it may reach an answer that a page of rows did not.
    this.#library ??= undefined;
    void this.#load();
  });
  #picker = fieldPicker((field) => {
    setQuery(this.#view, { format: "joined", field });
    void this.#load();
  });
  #copyAll = copyButton("joined text", () => this.#text);
  #copyPart = copyButton("this part of the joined text", () => this.#text, "Copy this part");
  /** @type {string | null | undefined} The source of the stream's answer, or null if it has none. Paging keeps it. */
  #library;
  /** Ends the current load or live tail. */
  #task = new AbortController();
  /** @type {"loading" | "page" | "following" | "paused" | "failed"} */
  #mode = "loading";
  /** The sequence number after those shown. */
  #next = 0n;
  #tail = 0n;
  /** @type {string | undefined} */
  #createdAt;
  /** @type {StreamRecord | undefined} The record before `#next`, shown or not, by which a live tail recognizes the stream. */
  #last;
  /** @type {RecordSearch | undefined} */
  #search;
  #live = followControl(() => this.#toggle());
  #problem = h("div", { class: "slot region" });
  #key = h("div", { class: "slot" });
  #extent = muted();
  #tailText = h("span", { class: "number" }, "–");
  #older = button("Older", () => this.#jump({ before: this.#list.records[0]?.seq ?? this.#next }));
  #newer = button("Newer", () => this.#jump({ seq: this.#next }));
  summary = h("div", { class: "summary" });

  /**
   * @param {StreamRef} ref
   * @param {View} view
   * @param {(state: StreamState) => void} onState
   * @param {OnQueue} onQueue
   */
  constructor(ref, view, onState, onQueue) {
    this.#ref = ref;
    this.#view = view;
    this.#onState = onState;
    this.#onQueue = onQueue;
    const position = positionForm(
      view.query,
      (to) => this.#jump(to),
      (error) => this.#report(error),
    );
    const oldest = button("Oldest", () => this.#jump({ seq: 0n }));
    const latest = button("Latest", () => this.#jump({ follow: view.query.get("follow") }));
    this.element = h(
      "section",
      { class: "card viewer" },
      h("div", { class: "toolbar" }, this.#live.element, this.#formats, position),
      this.#picker.element,
      this.#key,
      this.#problem,
      this.#list.element,
      h(
        "div",
        { class: "toolbar foot" },
        row(this.#extent, this.#copyAll, this.#copyPart),
        h("div", { class: "joined" }, oldest, this.#older, this.#newer, latest),
      ),
    );
    void this.#load();
    void poll(POLL_MS, view.signal, () => this.#refresh());
  }

  /** @param {StreamState["phase"]} phase */
  setPhase(phase, locked = this.#state.locked) {
    this.#state = { phase, locked };
    this.#onState(this.#state);
  }

  /** Fails if the stream on the page was deleted, or another one has taken its name. */
  async checkCurrent() {
    // The creation time suffices, and costs no read.
    const last = this.#createdAt ? undefined : this.#list.records.at(-1);
    const cursor = { next: last ? last.seq + 1n : 0n, last, createdAt: this.#createdAt };
    // A confirmed action goes ahead even if the user leaves the page.
    const { signal } = new AbortController();
    await checkSameStream(this.#ref, cursor, signal);
    if (last && (await tailOf(this.#ref, signal)) < cursor.next) throw recreated();
  }

  /** Notices what others have done to the stream, if the token can list it. */
  async #refresh() {
    const task = this.#task;
    if (!this.#createdAt || this.#mode === "loading" || this.#state.phase === "unusable") return;
    try {
      const info = await findStream(this.#ref, this.#view.signal, { summary: "true" });
      if (task !== this.#task || !info) return;
      if (info.created_at !== this.#createdAt) throw recreated();
      if (!info.summary) return;
      const tail = BigInt(info.summary.tail.seq_num);
      if (tail > this.#tail) this.#tail = tail;
      if (info.summary.closed) this.setPhase("closed");
      if (this.#mode === "following") this.#dropBefore(tail - BigInt(info.summary.records));
      this.#updatePager();
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      // A live tail reports an unusable stream itself. After any other failure, the next poll tries again.
      if (task !== this.#task || this.#mode === "following" || !hasCode(error, ...UNUSABLE)) return;
      this.setPhase("unusable");
      this.#report(error);
    }
  }

  /** Records that expire leave no trace in a live tail. @param {bigint} head */
  #dropBefore(head) {
    if (head <= (this.#list.records[0]?.seq ?? head)) return;
    const trimmed = new RecordBuffer();
    trimmed.trim(head);
    this.#extend(trimmed);
  }

  /** Brings a record that the user has appended into view, unless the live tail will. */
  showAppended() {
    if (this.#mode !== "following" && this.#mode !== "paused") this.#jump({ follow: this.#view.query.get("follow") });
  }

  search() {
    this.#search ??= new RecordSearch(this.#ref, this.#view.signal, (hit) => this.#showMatch(hit));
    this.#search.setJoined(this.#joinedField);
    this.#search.open();
  }

  /** @param {Hit} hit */
  async #showMatch(hit) {
    // Detecting an answer now would change the format that the match belongs to.
    this.#library ??= null;
    const earlier = hit.seq > BEFORE_MATCH ? hit.seq - BEFORE_MATCH : 0n;
    // Large records can fill the page before it reaches the match.
    for (const seq of hit.range ? [earlier, hit.seq] : [hit.seq]) {
      await this.#jump({ seq });
      if (this.#mode !== "page") return;
      if (this.#list instanceof RecordList) return this.#list.expand(hit.seq);
      if (this.#list.mark(hit)) return;
    }
  }

  /** The format that the user chose, if any. */
  get #chosenFormat() {
    return Object.keys(FORMATS).find((name) => name === this.#view.query.get("format"));
  }

  /** The field to join: the user's choice, or else the answer if there is one. */
  get #field() {
    const chosen = this.#view.query.get("field") ?? "";
    if (chosen === WHOLE || chosen === ANSWER || chosen.startsWith(".")) return chosen;
    return this.#library ? ANSWER : WHOLE;
  }

  /** The field that is shown, unless the records are listed. */
  get #joinedField() {
    return this.#list instanceof JoinedText ? this.#list.field : undefined;
  }

  get #text() {
    return this.#list instanceof JoinedText ? this.#list.text : "";
  }

  /** Returns whether the records have to be loaded again. @param {string} format */
  #setFormat(format) {
    for (const radio of this.#formats.querySelectorAll("input")) radio.checked = radio.value === format;
    const [old, field] = [this.#list, format === "joined" ? this.#field : undefined];
    if (old instanceof RecordList && !field) old.setFormat(format);
    if (field === this.#joinedField) return false;
    if (!field) this.#picker.element.hidden = true;
    const pause = () => this.#pause();
    this.#list = field ? new JoinedText(field, pause) : new RecordList(format, pause);
    this.#list.element.ariaBusy = "true";
    old.element.replaceWith(this.#list.element);
    this.#search?.setJoined(field);
    return true;
  }

  /** Reads the selected page in the format that suits it. @param {string | undefined} type @param {AbortSignal} signal */
  async #readPage(type, signal) {
    const format = () => this.#chosenFormat ?? (this.#field === WHOLE ? formatOfType(type) : "joined");
    const read = () => readPage(this.#ref, this.#view.query, this.#list.limits, signal);
    this.#setFormat(format() ?? "text");
    let page = await read();
    signal.throwIfAborted();
    if (this.#library === undefined && page.records.length > 0) {
      this.#library = detectAnswer(page.records);
      if (this.#setFormat(format() ?? "text")) page = await read();
    }
    const field = this.#joinedField;
    const lead = field ? await readLead(this.#ref, page.records[0], field !== WHOLE, signal) : [];
    signal.throwIfAborted();
    if (field) this.#picker.show(field, this.#library, page.records);
    if (!format()) this.#setFormat(formatOfContent(page.records));
    return { ...page, lead };
  }

  #restart() {
    this.#task.abort();
    this.#task = new AbortController();
    fill(this.#problem);
    return AbortSignal.any([this.#view.signal, this.#task.signal]);
  }

  /** @param {QueryChanges} position */
  #jump(position) {
    setQuery(this.#view, { ...LATEST, ...position }, "pushState");
    return this.#load();
  }

  async #load() {
    const signal = this.#restart();
    const { query } = this.#view;
    this.#mode = "loading";
    this.#live.show("");
    this.#updatePager();
    try {
      const { encrypted, closed, type, kind, readRefusal } = await this.#describe(signal);
      if (kind === "queue") {
        this.setPhase("unusable");
        return this.#onQueue(this.#createdAt !== undefined);
      }
      const writable = kind === "stream";
      const locked = encrypted && !keyOf(this.#ref);
      this.setPhase(writable ? (closed ? "closed" : "open") : "watch", locked);
      if (locked) return this.#lock();
      // Even a request for the tail could create a missing stream.
      if (readRefusal) throw readRefusal;
      const { records, next, tail, lead } = await this.#readPage(type, signal);
      const follow = query.get("follow") === "1";
      const last = records.at(-1) ?? (follow ? await recordBefore(this.#ref, next, signal) : undefined);
      signal.throwIfAborted();
      this.#last = last;
      [this.#mode, this.#next, this.#tail] = ["page", next, tail];
      fill(
        this.#list.placeholder,
        tail === 0n
          ? empty(
              "No records yet",
              writable ? "Choose Append, or write from a terminal." : "The server writes the events of a watch.",
              writable && firstCommands({ ...this.#ref, encrypted, json: formatOfType(type) === "json" }),
            )
          : noRecordsHere(),
      );
      this.#list.show(records, !query.has("seq") && !query.has("time"), lead);
      this.#updatePager();
      if (follow) void this.#follow();
      else if (closed || records.some(({ headers }) => commandName(headers) === "close")) this.#showClosed();
    } catch (error) {
      if (signal.aborted) return;
      fill(this.#list.placeholder);
      this.#list.show([], false);
      this.#fail(error);
    }
  }

  /** Shows what is known of the stream. @param {AbortSignal} signal */
  async #describe(signal) {
    const { info, config, kind, readRefusal } = await describeStream(this.#ref, signal, { summary: "true" });
    const peeked = info?.summary ? undefined : await peek(this.#ref, signal);
    const [type, closed] = [info ? info.content_type : peeked?.type, info?.summary?.closed ?? peeked?.closed];
    signal.throwIfAborted();
    if (this.#createdAt && this.#createdAt !== info?.created_at) {
      this.#search = undefined;
      this.#library = undefined;
    }
    this.#createdAt = info?.created_at;
    fill(
      this.summary,
      facts({
        "Watch of": info?.watch && prefixText(info.watch),
        "Next record": this.#tailText,
        Storage: storageText(info?.summary?.storage_class, config?.storage_class),
        Retention: config && retentionText(config),
        Expires: info && expiryText(info),
        "Content type": type,
        "Forked from": info?.forked_from && named(info.forked_from),
        Encryption: info?.cipher,
        Created: info && localMinute(info.created_at),
      }),
    );
    if (info && !info.cipher) setKey(this.#ref, null);
    const encrypted = Boolean(info?.cipher ?? keyOf(this.#ref));
    this.#offerKey(encrypted);
    return { encrypted, closed, type, kind, readRefusal };
  }

  /** @param {boolean} offer */
  #offerKey(offer) {
    fill(
      this.#key,
      offer &&
        keyBar(
          this.#ref,
          () => {
            // Its results hold decrypted text.
            this.#search = undefined;
            void this.#load();
          },
          (error) => this.#report(error),
        ),
    );
  }

  #lock() {
    this.#mode = "failed";
    this.setPhase(this.#state.phase, true);
    this.#offerKey(true);
    fill(this.#list.placeholder, empty("This stream is encrypted", "Enter its key to read and append records."));
    this.#list.show([], false);
    this.#updatePager();
  }

  /** @param {unknown} error */
  #fail(error) {
    // A token that cannot list learns of the encryption only from this error.
    if (error instanceof ApiError && error.needsKey) return this.#lock();
    // Appends would accept the wrong key, so it must not stay in use.
    if (hasCode(error, "decryption_failed")) {
      setKey(this.#ref, null);
      this.setPhase(this.#state.phase, true);
    }
    // An import refuses everything with `hot_server`.
    if (hasCode(error, "hot_server", ...UNUSABLE)) this.setPhase("unusable");
    // A token that can only append may need a key too.
    if (hasCode(error, "decryption_failed") || (hasCode(error, "permission_denied") && !this.#createdAt))
      this.#offerKey(true);
    this.#mode = "failed";
    this.#updatePager();
    this.#report(error);
  }

  /** @param {unknown} error */
  #report(error) {
    fill(
      this.#problem,
      failure(error, () => this.#load()),
    );
  }

  #toggle() {
    if (this.#mode === "following") this.#pause();
    else if (this.#mode === "paused") {
      setQuery(this.#view, { ...LATEST, follow: "1" });
      void this.#follow();
    } else this.#jump({ follow: "1" });
  }

  async #follow() {
    const signal = this.#restart();
    this.#mode = "following";
    this.#list.scrollToEnd();
    const cursor = { next: this.#next, last: this.#last, createdAt: this.#createdAt };
    try {
      await liveTail(this.#ref, cursor, this.#list.limits, signal, (fresh, { state, note, tail }) => {
        this.#live.show(state, note);
        if (cursor.next === this.#next && tail <= this.#tail) return;
        if (tail > this.#tail) this.#tail = tail;
        this.#next = cursor.next;
        this.#last = cursor.last;
        this.#extend(fresh);
        if (this.#joinedField) this.#picker.extend(fresh.records);
        if (this.#answerBegins(fresh.records)) void this.#load();
      });
      if (signal.aborted) return;
      this.#mode = "page";
      this.#showClosed();
      this.#list.complete();
      this.#updatePager();
    } catch (error) {
      this.#live.show("Stopped");
      this.#list.complete();
      this.#fail(error);
    }
  }

  /** @param {RecordBuffer} fresh */
  #extend(fresh) {
    this.#list.extend(fresh);
    if (this.#list.records.length === 0 && this.#tail > 0n) fill(this.#list.placeholder, noRecordsHere());
    this.#updatePager();
  }

  /** Notices an answer in a new stream that was opened before the first word. @param {StreamRecord[]} fresh */
  #answerBegins(fresh) {
    if (this.#library || this.#view.query.has("field") || (this.#chosenFormat ?? "joined") !== "joined") return false;
    if (this.#next > TEXT_LIMITS.page || !detectAnswer(fresh)) return false;
    this.#library = detectAnswer(this.#list.records);
    return this.#library !== null;
  }

  #showClosed() {
    this.setPhase("closed");
    this.#live.show("Closed", "This stream has ended.");
  }

  #pause() {
    if (this.#mode !== "following") return;
    this.#task.abort();
    this.#mode = "paused";
    this.#live.show("Paused");
    this.#list.complete();
    this.#updatePager();
    setQuery(this.#view, { ...LATEST, before: this.#next || null });
  }

  #updatePager() {
    const [first] = this.#list.records;
    const ready = this.#mode !== "loading" && this.#mode !== "failed";
    this.#list.element.ariaBusy = this.#mode === "loading" ? "true" : null;
    const hasOlder = first !== undefined && first.seq > 0n && !first.afterGap;
    const isText = Boolean(first && this.#joinedField);
    const isPart = isText && (hasOlder || this.#next < this.#tail);
    this.#copyAll.hidden = !isText || isPart;
    this.#copyPart.hidden = !isPart;
    enable(this.#older, ready && hasOlder);
    enable(this.#newer, this.#mode === "paused" || (this.#mode === "page" && this.#next < this.#tail));
    const last = this.#list.records.at(-1);
    fill(this.#extent, first && `Records ${first.seq} to ${last?.seq}`, isPart && ". The rest is on other pages.");
    if (ready) fill(this.#tailText, String(this.#tail));
  }
}
