// Plausible records for screenshots and measurements.

const STATES = ["placed", "paid", "packed", "placed", "shipped", "paid", "placed"];
const CITIES = ["Lisbon", "Berlin", "Zürich", "Oslo", "Madrid", "Kraków", "Dublin", "Milan", "Ghent", "Paris", "Graz"];

let serial = 0;

export function orders(count) {
  return Array.from({ length: count }, () => {
    const n = serial++;
    const order = {
      order: `ord_${(48_271_000 + n * 7919).toString(36)}`,
      state: STATES[n % STATES.length],
      total: (900 + ((n * 7717) % 24_000)) / 100,
      city: CITIES[n % CITIES.length],
    };
    return { headers: [["via", n % 3 ? "web" : "app"]], body: JSON.stringify(order) };
  });
}

/** Runs `step` every `ms`, catching up after delays, until the returned function is called. */
export function repeat(ms, step) {
  let running = true;
  const done = (async () => {
    for (let due = Date.now(); running; due += ms) {
      await new Promise((resolve) => setTimeout(resolve, Math.max(due - Date.now(), 0)));
      await step();
    }
  })();
  return () => {
    running = false;
    return done;
  };
}
