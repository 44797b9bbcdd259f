/** @import { StreamRef } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
/** @import { StreamState } from "../records/viewer.js" */
import { configureStream, deleteStream, describeStream, streamConfig } from "../api/resources.js";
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
import { toast } from "../ui/toast.js";
import { streamUsage } from "../usage/pages.js";
import { appendDialog } from "./append.js";
import { closeDialog, fenceDialog, trimDialog } from "./commands.js";
import { readLinkDialog } from "./read-link.js";

/** @param {StreamRef} ref */
function deleteDialog(ref) {
  const done = () => {
    setKey(ref, null);
    toast(["Deleting ", named(ref.stream), "."]);
    go(href("basins", ref.basin));
  };
  formDialog(
    "Delete this stream?",
    { action: "Delete stream", danger: true, submit: () => deleteStream(ref), done },
    h("p", {}, "This deletes ", named(ref.stream), " and all its records. It cannot be undone."),
  );
}

/** @param {StreamRef} ref @param {View} view */
function streamSettings(ref, view) {
  let isWatch = false;
  return settings(view.signal, {
    async load(signal) {
      const { info, config } = await describeStream(ref, signal);
      isWatch = Boolean(info?.watch ?? info?.queue);
      // If the token may not see the configuration, this reports the missing permission.
      return config ?? streamConfig(ref, signal);
    },
    save: (changes) => configureStream(ref, changes),
    edit: (config) => streamEditor(config, { isWatch }),
    remove: ["Delete stream", "Permanently delete this stream and all its records.", () => deleteDialog(ref)],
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

  const done = (/** @type {string} */ message) => {
    toast(message);
    viewer.showAppended();
  };
  const closed = (/** @type {string} */ message) => {
    search.focus();
    offerWrites("closed");
    done(message);
  };
  const search = button("Search", () => viewer.search(), { icon: "search" });
  const trim = button("Trim", () => trimDialog(ref, done));
  const writes = [
    button("Fence", () => fenceDialog(ref, done)),
    trim,
    button("Close", () => closeDialog(ref, closed)),
    button("Append", () => appendDialog(ref, done), { kind: "primary", icon: "plus" }),
  ];
  const offerWrites = (/** @type {StreamState} */ state) => {
    for (const action of writes) {
      const offered = state === "open" || (state === "closed" && action === trim);
      if (!offered && action === document.activeElement) search.focus();
      action.hidden = !offered;
    }
  };
  const viewer = new RecordViewer(ref, view, offerWrites, (queue) => {
    element.querySelector(".page-head > .row")?.remove();
    bar.firstElementChild?.replaceChildren("Streams");
    viewer.summary.remove();
    viewer.element.replaceWith(...queuePanel(ref, queue, view));
  });
  const actions = [
    search,
    button("Export", () => exportDialog(ref, view.signal), { icon: "download" }),
    button("Read link", () => readLinkDialog(ref), { icon: "link", label: "Create read link" }),
    writes,
  ];
  const element = page({ ...head, actions }, bar, viewer.summary, viewer.element);
  element.classList.add("full");
  return element;
}
