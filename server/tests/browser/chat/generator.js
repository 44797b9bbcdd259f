/** Yields what the test sends, one JSON value per line, so that the test decides when an answer advances. */
import { connect } from "node:net";
import { createInterface } from "node:readline";

export default async function* generate() {
  const input = connect(Number(process.env.MODEL_PORT), "127.0.0.1");
  try {
    for await (const line of createInterface({ input })) {
      const piece = JSON.parse(line);
      if (piece.error) throw new Error(piece.error);
      yield piece;
    }
  } finally {
    input.destroy();
  }
}
