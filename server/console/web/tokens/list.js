/** @import { NameSet, Scope, TokenInfo } from "../api/types.js" */
/** @import { View } from "../app/location.js" */
import { serverNow } from "../api/http.js";
import { listTokens, revokeToken } from "../api/resources.js";
import { token } from "../api/session.js";
import { href } from "../app/location.js";
import { localMinute, plural, roughly } from "../text/format.js";
import { InputError } from "../text/parse.js";
import { badge, empty, muted, named, page } from "../ui/blocks.js";
import { button, checkbox } from "../ui/controls.js";
import { formDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";
import { listing } from "../ui/listing.js";
import { notice } from "../ui/notice.js";
import { permitted } from "../ui/permitted.js";
import { toast } from "../ui/toast.js";

/** @param {NameSet} set */
function names(set) {
  if (set?.exact) return h("code", {}, set.exact);
  if (set?.prefix)
    return [h("code", {}, set.prefix), h("span", { class: "muted", title: "Any name with this prefix" }, "*")];
  return set?.prefix === "" ? "All" : muted("None");
}

/** @param {Scope} scope */
function operations(scope) {
  const groups = Object.entries(scope.op_groups ?? {});
  if (groups.filter(([, group]) => group?.read && group.write).length === 3) return badge("All operations", "info");
  const granted = groups.map(([level, group]) => {
    const access = [group?.read && "read", group?.write && "write"].filter(Boolean).join(", ");
    return access && badge(`${level}: ${access}`, "info");
  });
  return h(
    "div",
    { class: "badges" },
    granted,
    scope.ops?.map((name) => badge(name)),
  );
}

/** @param {TokenInfo} info */
function expiry({ expires_at }) {
  if (!expires_at) return muted("Never");
  const left = Date.parse(expires_at) - serverNow();
  return h(
    "time",
    { datetime: expires_at, title: localMinute(expires_at) },
    left > 0 ? `In ${roughly(left)}` : "Expired",
  );
}

/** A token has no creation time, so a new one shows only by its other fields. @param {TokenInfo} listed */
async function checkSameToken(listed) {
  const [now] = (await listTokens({ prefix: listed.id, limit: 1 }, new AbortController().signal)).items;
  if (now?.id === listed.id && JSON.stringify(now) !== JSON.stringify(listed)) {
    throw new InputError("This ID now belongs to another token. Refresh the list to see it.");
  }
}

/** @param {string} id @param {TokenInfo | undefined} listed @param {() => void} reload */
function revokeDialog(id, listed, reload) {
  const check = async () => listed && checkSameToken(listed);
  const cascade = checkbox("Also revoke the tokens it issued, and theirs");
  const done = (/** @type {{ revoked: number } | null} */ result) => {
    if (result) toast(`Revoked ${plural(result.revoked, "token")}.`);
    else if (cascade.box.checked)
      toast(["Revoked only ", named(id), ": this node's release cannot revoke the tokens it issued."], true);
    else toast(["Revoked ", named(id), "."]);
    reload();
  };
  formDialog(
    "Revoke this token?",
    { action: "Revoke token", danger: true, check, submit: () => revokeToken(id, cascade.box.checked), done },
    h("p", {}, "Clients and read links that use ", named(id), " stop working within a second. This cannot be undone."),
    cascade.element,
  );
}

/** @param {View} view */
export function tokensPage(view) {
  /** @type {(id: string, listed?: TokenInfo) => void} */
  const revoke = (id, listed) => revokeDialog(id, listed, tokens.reload);
  const tokens = listing(view, {
    noun: "token",
    list: listTokens,
    name: ({ id }) => id,
    columns: [
      ["ID", ({ id, issuers }) => [named(id), issuers?.[0] && h("small", {}, "Issued by ", issuers[0])]],
      ["Basins", ({ scope }) => names(scope.basins)],
      [
        "Streams",
        (info) => [names(info.scope.streams), info.auto_prefix_streams && h("small", {}, "Automatic prefix")],
      ],
      ["Tokens", ({ scope }) => names(scope.access_tokens)],
      ["Operations", ({ scope }) => operations(scope), "long"],
      ["Expires", expiry],
      [
        "Action",
        (info) =>
          permitted(
            {},
            "revoke-access-token",
            button("Revoke", () => revoke(info.id, info), { kind: "small risky", label: `Revoke ${info.id}` }),
          ),
        "number",
      ],
    ],
    none: () => empty("No tokens yet", "Issue one for each application, with only the access it needs."),
    byName: ["Revoke", revoke],
  });
  const issue = h("a", { class: "button primary", href: href("tokens", "new") }, icon("plus"), "New token");
  const actions = permitted({}, "issue-access-token", issue);
  return page(
    { title: "Tokens", about: "A token grants operations on a set of basins and streams.", actions },
    !token() &&
      notice("info", "Authentication is off", [
        "Tokens take effect once the node runs with ",
        h("code", {}, "--auth tokens"),
        ".",
      ]),
    tokens.element,
  );
}
