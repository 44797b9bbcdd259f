/** @import { Child } from "../ui/types.js" */
import { h } from "../ui/dom.js";

/** The scrolling area of a stream's page. It tells the user's scrolling from its own. */
export class Scroller {
  #pinnedAt = 0;
  /** Holds what is shown instead of records. */
  placeholder = h("div", { class: "slot" }, h("p", { class: "loading" }, "Loading…"));

  /** @param {string} label @param {Child} content @param {() => void} scrolledBack */
  constructor(label, content, scrolledBack) {
    const attributes = { class: "scroller", tabindex: 0, role: "group", "aria-label": label };
    this.element = h("div", attributes, content, this.placeholder);
    this.element.addEventListener("scroll", () => {
      const { scrollTop, scrollHeight, clientHeight } = this.element;
      if (scrollTop < Math.min(this.#pinnedAt, scrollHeight - clientHeight) - 4) scrolledBack();
    });
  }

  /** @param {number} top */
  scroll(top) {
    this.element.scrollTop = top;
    this.#pinnedAt = this.element.scrollTop;
  }

  scrollToEnd() {
    if (this.placeholder.hidden) this.scroll(this.element.scrollHeight);
  }

  /** Adds content at the top without moving what is on the screen. @param {() => void} draw */
  growUpward(draw) {
    const below = this.element.scrollHeight - this.element.scrollTop;
    draw();
    this.scroll(this.element.scrollHeight - below);
  }
}
