/** Splits text into server-sent events, wherever its chunks end. An unfinished event is never delivered. */
export class EventParser {
  #line = "";
  #type = "";
  /** @type {string[]} */
  #data = [];

  /** @param {string} chunk */
  push(chunk) {
    const events = [];
    const lines = chunk.split("\n");
    lines[0] = this.#line + lines[0];
    this.#line = lines.pop() ?? "";
    for (const raw of lines) {
      const line = raw.endsWith("\r") ? raw.slice(0, -1) : raw;
      if (line.startsWith("event:")) this.#type = line.slice(6).trim();
      else if (line.startsWith("data:")) this.#data.push(line.slice(line[5] === " " ? 6 : 5));
      else if (line === "") {
        if (this.#data.length > 0) events.push({ type: this.#type, data: this.#data.join("\n") });
        this.#type = "";
        this.#data = [];
      }
    }
    return events;
  }
}
