/** @import { Account, AccountLocation } from "./types.js" */
import { hasCode } from "../api/errors.js";
import { request } from "../api/http.js";
import { sleep } from "../api/sleep.js";
import { capitalize, count } from "../text/format.js";
import { badge, card, muted, table } from "../ui/blocks.js";
import { h } from "../ui/dom.js";
import { patch } from "../ui/patch.js";
import { prose } from "./health.js";

/** Each request calls every cluster, and returns the name of every basin. */
const POLL_MS = 30_000;
const HIDDEN_MS = 1000;

/** @param {AccountLocation} location @param {Account} account */
function state({ name, role, revision, problem }, account) {
  if (role === "invited") return badge("Not joined yet");
  // The Conditions card has the reason.
  if (account.problem && name === account.location) return badge("Detached", "bad");
  if (!problem) return badge("OK", "good");
  const label = revision === null ? badge("Unreachable", "bad") : badge("Needs attention", "warn");
  return h("div", {}, label, h("small", {}, prose(problem)));
}

/** @param {Account} account */
function locations(account) {
  if (account.locations.length === 0) return null;
  /** @param {AccountLocation} location */
  const title = ({ name, is_default }) =>
    h(
      "span",
      {},
      h("strong", {}, name),
      muted(name === account.location && " · this cluster", is_default && " · default"),
    );
  return card(
    "Locations",
    table(account.locations, [
      ["Location", title],
      ["State", (location) => state(location, account), "long"],
      ["Role", ({ role }) => (role === "home" ? badge("Home", "info") : capitalize(role))],
      ["URL", ({ url }) => muted(url)],
      ["Basins", ({ basins }) => count(basins.length), "number"],
    ]),
  );
}

/** Keeps the account's locations in `slot`, which stays empty without any. @param {HTMLElement} slot @param {AbortSignal} signal */
export async function pollLocations(slot, signal) {
  while (!signal.aborted) {
    if (document.hidden) {
      await sleep(HIDDEN_MS, signal);
      continue;
    }
    try {
      patch(slot, h("div", {}, locations(await request("account", { signal, needs: "account-metrics" }))));
      slot.classList.remove("stale");
    } catch (error) {
      if (hasCode(error, "permission_denied")) return;
      // Only this cluster can fail the request, and its own report says why.
      slot.classList.add("stale");
    }
    await sleep(POLL_MS, signal);
  }
}
