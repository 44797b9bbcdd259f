import { setTimeout as sleep } from "node:timers/promises";

const ANSWER = `There is no model behind this answer, but it arrives the same way: a few characters at a time. \
The backend appends each piece to a stream, and your browser follows that stream through a read link.

Try reloading the page now. The backend keeps writing while you are away, and the page reads the stream again from its \
first record. You can also open this address in a second tab and watch both keep pace.

If you started three nodes, kill the one shown at the top of the page. The text may pause while another node takes \
over. Then it continues exactly where it stopped. Here is a count, so that you can check that nothing is missing or repeated:

${Array.from({ length: 100 }, (_, index) => index + 1).join(" ")}`;

/**
 * Stands in for a model. Set CHAT_GENERATOR to use another module.
 * @type {import("./answer.js").TextGenerator}
 */
export default async function* generate(question, signal) {
  yield `You asked: “${question}”\n\n`;
  for (const word of ANSWER.split(/(?<= )/)) {
    await sleep(120, undefined, { signal });
    yield word;
  }
}
