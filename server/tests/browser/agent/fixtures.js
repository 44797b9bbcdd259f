import { join } from "node:path";
import { test as base, expect, keepLogs } from "../support/fixtures.js";
import { freeAddress } from "../support/ports.js";
import { ServerProcess } from "../support/process.js";

const { AGENT_DIR, PYTHON } = process.env;

/** What the mock model says. */
export function answerTo(question, words, isApproved) {
  const decision = question.includes("buy") ? `I ${isApproved ? "bought" : "did not buy"} it.\n` : "";
  return `You asked: ${question}\n${decision}${Array.from({ length: words }, (_, index) => `${index + 1} `).join("")}`;
}

export async function ask(page, question) {
  await page.getByLabel("Question").fill(question);
  await page.getByLabel("Question").press("Enter");
}

/** Waits until the page has so many finished answers, and returns their texts. */
export async function answers(page, count, timeout) {
  const finished = page.locator(".answer[aria-busy=false]");
  await expect(finished).toHaveCount(count, { timeout });
  return finished.allTextContents();
}

export const test = base.extend({
  // `agent(settings, workers)` starts examples/agent on the cluster, with the permissions that the guide lists.
  agent: async ({ cluster, api, page }, use) => {
    const [processes, errors] = [[], []];
    page.on("pageerror", (error) => errors.push(error));
    await use(async (settings, count = 1) => {
      const basin = await api.createBasin();
      const queue = { stream: "turns", queue: { prefix: "users/", suffix: ".chat" } };
      await api.request("POST", "/v1/streams", { basin, body: queue, headers: { "s2-request-token": "turns" } });
      const ops = ["create-stream", "delete-stream", "list-streams", "check-tail", "read", "append", "fence"];
      const { token } = await api.issueToken({ basins: { exact: basin }, streams: { prefix: "" }, ops });
      const env = {
        ...{ AGENT_DIR, BASIN: basin, SETTINGS: JSON.stringify(settings), PORT: (await freeAddress()).split(":")[1] },
        ...{ MILLRACE_ENDPOINTS: cluster.nodes.map((node) => node.url).join(), S2_ACCESS_TOKEN: token },
        PYTHONPATH: `${AGENT_DIR}:${join(import.meta.dirname, "../../../../packages/python")}`,
        PYTHONDONTWRITEBYTECODE: "1",
      };
      for (const role of ["web", ...Array(count).fill("worker")]) {
        processes.push(new ServerProcess(PYTHON, [join(import.meta.dirname, "serve.py"), role], env));
      }
      await Promise.all(processes.map((it) => it.start()));
      const [web, ...workers] = processes;
      await page.goto(web.url);
      return { web, workers, basin };
    });
    await Promise.all(processes.map((it) => it.kill()));
    await keepLogs("agent", processes);
    expect(errors).toEqual([]);
  },
});
