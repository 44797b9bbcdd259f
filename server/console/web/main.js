import { ApiError } from "./api/errors.js";
import { loadPermissions, probe } from "./api/resources.js";
import { onRefused, token } from "./api/session.js";
import { parseRoute } from "./app/location.js";
import { pageFor } from "./app/routes.js";
import { shell } from "./app/shell.js";
import { signInPage } from "./app/sign-in.js";
import { applyTheme } from "./app/theme.js";

let view = new AbortController();
/** @type {ReturnType<typeof shell> | null} Null while signed out. */
let frame = null;

/** Ends the current page's requests, timers and dialogs. */
function leave() {
  view.abort();
  view = new AbortController();
  for (const dialog of document.querySelectorAll("dialog")) dialog.remove();
}

async function render() {
  if (!frame) return;
  leave();
  const { path, query } = parseRoute(location.hash);
  const { signal } = view;
  frame.open(path[0] ?? "basins");
  const target = path[0] === "basins" ? { basin: path[1], stream: path[3] } : {};
  const [build] = await Promise.all([pageFor(path), loadPermissions(target, signal)]);
  if (!signal.aborted) frame.show(build({ query, signal }));
}

function enter() {
  frame = shell();
  document.body.replaceChildren(frame.element);
  void render();
}

/** Leaves the URL alone, so that signing in returns to it. @param {ApiError | null} refusal */
function signIn(refusal) {
  leave();
  frame = null;
  document.body.replaceChildren(signInPage(refusal, enter));
  document.querySelector("input")?.focus();
}

/** Failures other than a missing token are left for the page to report. */
function needsToken() {
  return probe(null).then(
    () => false,
    (error) => error instanceof ApiError && error.code === "authn",
  );
}

applyTheme();
onRefused(signIn);
addEventListener("hashchange", render);
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
  if (document.activeElement?.closest("input, textarea, select, dialog")) return;
  const search = document.querySelector("[aria-keyshortcuts='/']");
  if (!(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
});

// Fetches the first page's code while the node is asked about tokens.
void pageFor(parseRoute(location.hash).path);
if (!token() && (await needsToken())) signIn(null);
else enter();
