/** @import { StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { StreamState } from "../records/viewer.js" */
import { describeStream } from "../api/describe.js";
import { configureStream, deleteStream, streamConfig } from "../api/resources.js";
import { setKey } from "../api/session.js";
import { go, href, streamHref } from "../app/location.js";
import { streamEditor } from "../config/fields.js";
import { settings } from "../config/settings.js";
import { queuePanel } from "../queues/panel.js";
import { exportDialog } from "../records/export.js";
import { RecordViewer } from "../records/viewer.js";
import { named, page, tabs } from "../ui/blocks.js";
import { button } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { permitted } from "../ui/permitted.js";
import { toast } from "../ui/toast.js";
import { streamUsage } from "../usage/pages.js";
import { appendDialog } from "./append.js";
import { closeDialog, fenceDialog, trimDialog } from "./commands.js";
import { readLinkDialog } from "./read-link.js";

/** @type {StreamState["phase"][]} */
const READABLE = ["open", "closed", "watch"];

/** @param {StreamRef} ref @param {() => Promise<void>} check */
function deleteDialog(ref, check) {
  const done = () => {
    setKey(ref, null);
    toast(["Deleting ", named(ref.stream), "."]);
    go(href("basins", ref.basin));
  };
  formDialog(
    "Delete this stream?",
    { action: "Delete stream", danger: true, check, submit: () => deleteStream(ref), done },
    h("p", {}, "This deletes ", named(ref.stream), " and all its records. It cannot be undone."),
  );
}

/** @param {StreamRef} ref @param {View} view */
function streamSettings(ref, view) {
  let isWatch = false;
  return settings(ref, view.signal, {
    async describe(signal) {
      const described = await describeStream(ref, signal);
      isWatch = described.kind !== "stream";
      return described;
    },
    load: (signal) => streamConfig(ref, signal),
    save: (changes) => configureStream(ref, changes),
    edit: (config) => streamEditor(config, { isWatch }),
    remove: [
      "Delete stream",
      "Permanently delete this stream and all its records.",
      (check) => deleteDialog(ref, check),
    ],
  });
}

/** @param {StreamRef} ref @param {string | undefined} tab @param {View} view */
export function streamPage(ref, tab, view) {
  /** @type {Parameters<typeof page>[0]} */
  const head = {
    title: ref.stream,
    trail: [
      ["Basins", href("basins")],
      [ref.basin, href("basins", ref.basin)],
    ],
  };
  const bar = tabs(streamHref(ref), "Records", tab);
  if (tab) return page(head, bar, tab === "usage" ? streamUsage(ref, view) : streamSettings(ref, view));

  const hooks = {
    check: () => viewer.checkCurrent(),
    done(/** @type {string} */ message) {
      toast(message);
      viewer.showAppended();
    },
  };
  const closed = (/** @type {string} */ message) => {
    viewer.setPhase("closed");
    focusFirst();
    hooks.done(message);
  };
  const link = button("Read link", () => readLinkDialog(ref), { icon: "link", label: "Create read link" });
  const append = button("Append", () => appendDialog(ref, hooks), { kind: "primary", icon: "plus" });
  /** @type {[action: HTMLElement, needs: string, phases: StreamState["phase"][], needsKey?: boolean][]} */
  const offers = [
    [button("Search", () => viewer.search(), { icon: "search" }), "read", READABLE, true],
    [button("Export", () => exportDialog(ref, view.signal), { icon: "download" }), "read", READABLE, true],
    [link, "read", READABLE],
    [button("Fence", () => fenceDialog(ref, hooks)), "append, fence", ["open"]],
    [button("Trim", () => trimDialog(ref, hooks)), "append, trim", ["open", "closed"]],
    [button("Close", () => closeDialog(ref, { ...hooks, done: closed })), "append, fence", ["open"]],
    [append, "append", ["open"], true],
  ];
  const actions = offers.map(([action, needs]) => permitted(ref, needs, action));
  const focusFirst = () => (actions.find((action) => action.checkVisibility()) ?? element.querySelector("h1"))?.focus();
  const offer = (/** @type {StreamState} */ { phase, locked }) => {
    const focused = actions.find((action) => action === document.activeElement);
    for (const [action, , phases, needsKey] of offers)
      action.hidden = !phases.includes(phase) || (locked && !!needsKey);
    if (focused?.hidden) focusFirst();
  };
  for (const action of actions) action.hidden = true;
  const viewer = new RecordViewer(ref, view, offer, (isListed) => {
    bar.firstElementChild?.replaceChildren("Streams");
    viewer.summary.remove();
    viewer.element.replaceWith(...queuePanel(ref, isListed, view));
  });
  const element = page({ ...head, actions }, bar, viewer.summary, viewer.element);
  element.classList.add("full");
  return element;
}
