/** @import { ApiError } from "../api/errors.js" */
import { probe } from "../api/resources.js";
import { setToken } from "../api/session.js";
import { InputError } from "../text/parse.js";
import { field, input } from "../ui/controls.js";
import { h } from "../ui/dom.js";
import { form } from "../ui/form.js";
import { notice } from "../ui/notice.js";
import { brand } from "./shell.js";

/** @param {ApiError | null} refusal @param {() => void} done */
export function signInPage(refusal, done) {
  document.title = "Sign in · Millrace";
  const secret = input({ type: "password", required: true });
  const submit = async () => {
    const candidate = secret.value.trim();
    if (!/^[!-~]+$/.test(candidate)) throw new InputError("A token consists of ASCII characters, without spaces.");
    await probe(candidate);
    setToken(candidate);
    done();
  };
  const reason = refusal?.tokenExpired ? "Your token has expired" : "Your token has expired or was revoked";
  const content = [
    h("h1", {}, "Sign in"),
    refusal && notice("warn", reason, "Sign in to return to where you were."),
    field("Access token", secret, "It is kept in this tab only. The console can do only what the token allows."),
  ];
  return h(
    "main",
    { class: "sign-in" },
    brand(),
    h("div", { class: "card" }, form({ action: "Sign in", submit }, content)),
    h(
      "small",
      {},
      "A new deployment writes its first token to ",
      h("code", {}, "root-token"),
      " in the data directory.",
    ),
  );
}
