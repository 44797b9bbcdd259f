/** @import { QueryChanges } from "../app/location.js" */
/** @import { Tone } from "../ui/types.js" */
import { serverNow } from "../api/http.js";
import { localTime } from "../text/format.js";
import { parseTime, parseU64 } from "../text/parse.js";
import { badge, muted } from "../ui/blocks.js";
import { button, input, select } from "../ui/controls.js";
import { fill, h } from "../ui/dom.js";
import { inlineForm } from "../ui/form.js";
import { icon } from "../ui/icons.js";

/** @type {Record<string, Tone>} */
const TONES = { Live: "good", "Catching up": "info", Reconnecting: "warn", Stopped: "bad" };

/**
 * Jumps to a sequence number or a time.
 * @param {URLSearchParams} query
 * @param {(position: QueryChanges) => void} jump
 * @param {(error: unknown) => void} failed
 */
export function positionForm(query, jump, failed) {
  const time = query.get("time") ?? "";
  const kind = select({ seq: "Sequence", time: "Time" }, time ? "time" : "seq", { "aria-label": "Find by" });
  const value = input({ "aria-label": "Position", "aria-keyshortcuts": "/", required: true });
  value.value = /^\d+$/.test(time) ? localTime(BigInt(time)) : (query.get("seq") ?? "");
  const hint = () => {
    value.placeholder = kind.value === "seq" ? "Number" : `15m or ${localTime(serverNow()).slice(0, 16)}`;
  };
  kind.addEventListener("change", hint);
  hint();
  const submit = () => {
    try {
      jump(
        kind.value === "seq"
          ? { seq: parseU64(value.value, "The sequence number") }
          : { time: parseTime(value.value, serverNow()) },
      );
    } catch (error) {
      failed(error);
    }
  };
  const element = inlineForm(submit, kind, value, h("button", { class: "button" }, "Go"));
  element.className = "joined position";
  return element;
}

/** The button that follows and pauses, and the state beside it. @param {() => void} toggle */
export function followControl(toggle) {
  const action = button("Follow", toggle, { icon: "play", kind: "follow" });
  const status = h("span", { role: "status", "aria-label": "Live tail" });
  const remark = muted();
  return {
    element: h("div", { class: "live" }, action, status, remark),
    /** @param {string} state Empty when not following. */
    show(state, note = "") {
      if (remark.textContent !== note) fill(remark, note);
      if (status.textContent === state) return;
      fill(status, state && badge([h("span", { class: "dot" }), state], TONES[state]));
      const label = { "": "Follow", Stopped: "Follow", Closed: "Follow", Paused: "Resume" }[state] ?? "Pause";
      if (action.textContent !== label) fill(action, icon(label === "Pause" ? "pause" : "play"), label);
    },
  };
}
