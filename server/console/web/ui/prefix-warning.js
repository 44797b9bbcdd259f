// Warns of a prefix that is spelled like a pattern or a path, by the rule of server/base/src/prefixes.rs.
// Names may contain `*` and begin with their basin's name, so such a prefix is still accepted.
import { named } from "./blocks.js";
import { notice } from "./notice.js";

/** @param {string} prefix @param {string} [basin] The basin of the streams that the prefix selects, if it has one. */
export function prefixWarning(prefix, basin) {
  const [first, ...rest] = prefix.replace(/^s2:\/\//, "").split("/");
  const hasBasin = Boolean(basin) && first === basin;
  const [meant = "", ...afterStar] = (hasBasin ? rest.join("/") : prefix).split("*");
  const parts = [hasBasin && "the basin's name", afterStar.length > 0 && "the *"].filter(Boolean);
  if (parts.length === 0) return null;
  const title = `The prefix is taken literally, including ${parts.join(" and ")}`;
  return notice("warn", title, ["Did you mean ", meant ? named(meant) : "all names", "?"]);
}
