/** @import { View } from "../app/location.js" */
/** @import { Report } from "./types.js" */
import { hasCode } from "../api/errors.js";
import { request } from "../api/http.js";
import { sleep } from "../api/sleep.js";
import { localTime } from "../text/format.js";
import { page } from "../ui/blocks.js";
import { fill, h } from "../ui/dom.js";
import { failure, notice } from "../ui/notice.js";
import { patch } from "../ui/patch.js";
import { conditions, overview, prose } from "./health.js";
import { HISTORY } from "./load.js";
import { pollLocations } from "./locations.js";
import { backups, channels, moves, nodes, topStreams, zones } from "./tables.js";

const POLL_MS = 2000;
const TIMEOUT_MS = 15_000;
const SECTIONS = [overview, conditions, nodes, channels, topStreams, moves, zones, backups];

/** @param {View} view */
export function cellPage({ signal }) {
  const updated = h("span", { class: "muted number" });
  const problem = h("div", { class: "slot" }, h("p", { class: "loading" }, "Loading…"));
  const slots = new Map(SECTIONS.map((section) => [section, h("div", { class: "slot" })]));
  const content = h("div", { class: "stack" }, [...slots.values()]);
  const locations = h("div", { class: "slot" });
  slots.get(conditions)?.after(locations);
  /** @type {Report[]} */
  let history = [];

  async function refresh() {
    /** @type {Report} */
    const report = await request("cell", { signal, timeoutMs: TIMEOUT_MS, needs: "account-metrics" });
    history = [...history, report].slice(-HISTORY);
    for (const [section, slot] of slots) patch(slot, h("div", {}, section(report, history)));
    content.classList.remove("stale");
    fill(problem);
    fill(updated, `Updated at ${localTime(Date.parse(report.at)).slice(11, 19)}`);
  }

  async function poll() {
    while (!signal.aborted) {
      try {
        if (document.hidden) history = [];
        else await refresh();
      } catch (error) {
        if (hasCode(error, "permission_denied")) {
          const needs = prose("This needs `account-metrics`, in a token for all basins, streams and tokens.");
          return fill(problem, notice("info", "This page is for operator tokens", needs));
        }
        patch(problem, h("div", {}, failure(error)));
        content.classList.add("stale");
      }
      await sleep(POLL_MS, signal);
    }
  }

  void poll();
  void pollLocations(locations, signal);
  return page({ title: "Cluster", about: "Health and load of this cluster.", actions: updated }, problem, content);
}
