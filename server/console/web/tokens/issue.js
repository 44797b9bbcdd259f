import { serverNow, syncClock } from "../api/http.js";
import { issueToken } from "../api/resources.js";
import { go, href } from "../app/location.js";
import { InputError, parseDuration } from "../text/parse.js";
import { card, named, page } from "../ui/blocks.js";
import { checkbox, field, input } from "../ui/controls.js";
import { snippet } from "../ui/copy.js";
import { resultDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { form } from "../ui/form.js";
import { namesEditor, operationsEditor } from "./scope.js";

/** @param {string} lifetime */
function expiry(lifetime) {
  if (!lifetime.trim()) return undefined;
  const date = new Date(serverNow() + Number(parseDuration(lifetime, "The lifetime")) * 1000);
  if (!(date.getUTCFullYear() < 10_000)) throw new InputError("The lifetime is too long.");
  return date.toISOString();
}

export function issuePage() {
  const id = input({ required: true });
  const lifetime = input({ placeholder: "Same as your token" });
  const [basins, streams, tokens] = [
    namesEditor("Basins", "all"),
    namesEditor("Streams", "all"),
    namesEditor("Tokens", "none"),
  ];
  const resources = h("div", { class: "fields three" }, basins.element, streams.element, tokens.element);
  resources.addEventListener("input", () => {
    basins.warn();
    streams.warn(basins.read()?.exact);
    tokens.warn();
  });
  const autoPrefix = checkbox("Add the stream prefix automatically, and hide it from the token's holder");
  const operations = operationsEditor();
  const submit = async () => {
    if (operations.isEmpty()) throw new InputError("Choose at least one operation.");
    await syncClock();
    const issued = await issueToken({
      id: id.value,
      expires_at: expiry(lifetime.value),
      auto_prefix_streams: autoPrefix.box.checked,
      scope: { basins: basins.read(), streams: streams.read(), access_tokens: tokens.read(), ...operations.read() },
    });
    resultDialog(
      "Token issued",
      h("p", {}, "Copy the secret of ", named(id.value), " now. It cannot be shown again."),
      snippet("Secret", issued.access_token),
    ).addEventListener("close", () => go(href("tokens")));
  };
  const content = form(
    { action: "Issue token", submit, cancel: h("a", { class: "button", href: href("tokens") }, "Cancel") },
    h(
      "div",
      { class: "fields" },
      field("Token ID", id, "Names the token in lists, limits and the audit log."),
      field("Valid for", lifetime, "Such as 12h or 90d. It cannot outlast your token."),
    ),
    h("h2", { class: "divided" }, "Resources"),
    resources,
    autoPrefix.element,
    operations.content,
  );
  return page(
    { title: "New token", trail: [["Tokens", href("tokens")]] },
    h("div", { class: "column" }, card(null, content)),
  );
}
