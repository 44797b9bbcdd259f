import { expect } from "../support/fixtures.js";
import { submit, test } from "./fixtures.js";

test("the built-in generator answers on one node without tokens", async ({ chat, page, standalone }) => {
  const cell = await standalone({ auth: false });
  await chat.open({ CHAT_ENDPOINTS: cell.url, S2_ACCESS_TOKEN: "", CHAT_GENERATOR: "", CHAT_BASIN: "" });
  await submit(page, "Hello?");
  await expect(page.locator(".answer")).toContainText("You asked: “Hello?” There is");
});

test("HTML, control characters and split emoji stay text", async ({ chat, page }) => {
  const html = `<img src=x onerror="document.title='ran'"><script>document.title='ran'</script>&amp;`;
  await chat.open();
  const answer = await chat.ask(html);
  answer.say(`${html}\0\x1b[1m\r\n\nevent: error\ndata: [DONE]\n\nhalf\ud83d`);
  await expect(page.locator(".answer")).toContainText("half");
  answer.say("\ude00");
  await answer.finishOn(page);
  await expect(page.locator("#log p *")).toHaveCount(0);
  await expect(page).toHaveTitle("Millrace chat");
});

test("a failing generator keeps its text, and the chat continues", async ({ chat, page }) => {
  await chat.open();
  for (const [index, fault] of [{ error: "private detail" }, 42, "x".repeat(100_001)].entries()) {
    const answer = await chat.ask();
    answer.say();
    answer.send(fault);
    await expect(page.locator(".failure").nth(index)).toContainText("could not be completed");
    await answer.expectOn(page);
  }
  await (await chat.ask()).finishOn(page);
  await expect(page.locator("body")).not.toContainText("private detail");
  expect(chat.backend.log).toContain("private detail");
});

test("bad requests are refused, and a refused question stays in its field", async ({ chat, page }) => {
  await chat.open();
  const answer = await chat.ask();
  for (const [question, message] of [
    ["  ", "Enter a question"],
    ["x".repeat(4001), "at most 4000"],
    ["Too early", "Wait for the current answer"],
  ]) {
    await submit(page, question);
    await expect(page.getByRole("alert")).toContainText(message);
    await expect(page.getByLabel("Question")).toHaveValue(question);
  }
  for (const { status, body = "{}", type = "application/json", id = chat.id() } of [
    { status: 400, body: "{" },
    { status: 400, body: "null" },
    { status: 400, body: '{"text": 1}' },
    { status: 413, body: " ".repeat(70_000) },
    { status: 415, type: "text/plain" },
    { status: 404, id: "..%2Fother" },
  ]) {
    const request = { method: "POST", body, headers: { "content-type": type } };
    expect((await fetch(`${chat.backend.url}/chats/${id}/questions`, request)).status).toBe(status);
  }
  await answer.finishOn(page);
  await expect(page.locator(".question")).toHaveCount(1);
  await expect(page.getByRole("alert")).toBeEmpty();
});

test("a stored question leaves its field even if the response is lost", async ({ chat, page }) => {
  await chat.open({ CHAT_GENERATOR: "" });
  await page.route("**/questions", (route) => route.fetch().then(() => route.abort()));
  await page.getByLabel("Question").fill("Once?");
  await Promise.all([page.waitForEvent("requestfailed"), page.keyboard.press("Enter")]);
  await expect(page.locator(".question")).toHaveText("Once?");
  await expect(page.getByLabel("Question")).toHaveValue("");
});

test("a bad setting stops the backend with its name @slow", async ({ chat }) => {
  const settings = { CHAT_ENDPOINTS: "localhost:1", CHAT_LINK_SECONDS: "soon", S2_ACCESS_TOKEN: "wrong" };
  for (const [name, value] of Object.entries(settings))
    await expect(chat.open({ [name]: value })).rejects.toThrow(name);
});
