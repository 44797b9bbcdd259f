/** @import { Child, Tone } from "./types.js" */
import { ApiError } from "../api/errors.js";
import { sentence } from "../text/format.js";
import { InputError } from "../text/parse.js";
import { button } from "./controls.js";
import { h } from "./dom.js";

/** @type {Record<string, string>} */
const TITLES = {
  authn: "Token not accepted",
  basin_not_found: "Basin not found",
  stream_not_found: "Stream not found",
  basin_deletion_pending: "The basin was deleted",
  stream_deletion_pending: "The stream was deleted",
  stream_recreated: "The stream was deleted and created again",
  resource_already_exists: "That name is taken",
  condition_failed: "The append's condition is not met",
  decryption_failed: "Wrong encryption key",
  export_incomplete: "No file was saved",
  network: "Cannot reach the node",
  not_implemented: "Not available on this cluster",
  quota_exhausted: "Quota reached",
  rate_limited: "Rate limit reached",
};

/** @param {Tone} tone @param {string} title @param {Child} [text] @param {Child} [action] */
export function notice(tone, title, text, action) {
  const message = h("div", {}, h("strong", {}, title), text && h("p", {}, text));
  return h("div", { class: `notice ${tone}`, role: "alert" }, message, action);
}

/** Explains a failure. @param {unknown} error @param {() => unknown} [reload] */
export function failure(error, reload) {
  if (error instanceof InputError) return notice("bad", error.message);
  if (!(error instanceof ApiError)) {
    reportError(error);
    return notice("bad", "The console ran into an error", String(error));
  }
  const message = sentence(error.message);
  if (error.reason === "audit_read_only") return notice("info", "Permission denied", message);
  if (error.code === "permission_denied") {
    const needs = error.needs && [" This needs ", h("code", {}, error.needs), " and a scope that covers the request."];
    return notice("info", "Permission denied", [message, needs]);
  }
  if (error.needsKey) return notice("info", "This stream is encrypted", "Enter its key on the stream's page first.");
  if (error.maybeApplied) {
    const advice =
      error.effect === "append"
        ? "Check the end of the stream before you send it again, or it may be stored twice."
        : "Check the current state before you try again.";
    return notice("warn", `The ${error.effect} may have been applied`, `${message} ${advice}`);
  }
  return notice("bad", TITLES[error.code] ?? "The request failed", message, reload && button("Reload", reload));
}
