/** @import { View } from "./location.js" */
import { basinPage } from "../basins/basin.js";
import { basinsPage } from "../basins/list.js";
import { cellPage } from "../cell/page.js";
import { streamPage } from "../streams/stream.js";
import { issuePage } from "../tokens/issue.js";
import { tokensPage } from "../tokens/list.js";
import { card, empty, page } from "../ui/blocks.js";
import { h } from "../ui/dom.js";
import { usagePage } from "../usage/pages.js";
import { href } from "./location.js";

/** @param {string[]} rest */
const isTab = (rest) => ["", "usage", "settings"].includes(rest.join("/"));

/** @param {string[]} path @param {View} view */
export function pageFor(path, view) {
  const [section, basin, part, stream, ...rest] = path;
  if (section === "basins" && basin) {
    if (part === "streams" && stream && isTab(rest)) return streamPage({ basin, stream }, rest[0], view);
    if (isTab(path.slice(2))) return basinPage(basin, part, view);
  }
  switch (path.join("/")) {
    case "":
    case "basins":
      return basinsPage(view);
    case "tokens":
      return tokensPage(view);
    case "tokens/new":
      return issuePage();
    case "usage":
      return usagePage(view);
    case "cell":
      return cellPage(view);
    default: {
      const home = h("a", { class: "button", href: href("basins") }, "Go to basins");
      return page({ title: "Page not found" }, card(null, empty("Nothing at this address", "Check the link.", home)));
    }
  }
}
