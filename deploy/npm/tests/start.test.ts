// Tests of the installed package. `make fixtures` and `make dist-check` run them outside the checkout.

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, writeFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { type Server, start } from "millrace-server";
import { afterEach, expect, test, vi } from "vitest";

const installed = resolve("node_modules/millrace-server");
const cli = `${installed}/lib/cli.js`;

function run({ env }: Server, args: string[], input = "") {
  return execFileSync(process.execPath, [cli, ...args], { env, input, encoding: "utf8" });
}

afterEach(() => vi.unstubAllEnvs());

test("servers are private, and stop at the end of their block", async () => {
  const mine = await start();
  {
    await using _ = mine;
    await using theirs = await start();
    run(mine, ["append", "test-basin/orders"], "mine\n");
    run(theirs, ["append", "test-basin/orders"], "theirs\n");
    expect(run(mine, ["read", "test-basin/orders"])).toBe("mine\n");
  }
  expect(existsSync(`/proc/${mine.pid}`)).toBe(false);
  await mine.stop();
});

test("options apply and the environment does not", async () => {
  for (const name of ["http_proxy", "ALL_PROXY", "S2_ACCOUNT_ENDPOINT", "S2_ENCRYPTION_KEY", "MILLRACE_AUTH"]) {
    vi.stubEnv(name, "not valid");
  }
  writeFileSync("my streams.toml", '[[basins]]\nname = "from-the-file"');
  await using server = await start({ basin: "from-the-option", args: ["--init-file", "my streams.toml"] });
  expect(run(server, ["list"])).toMatch(/from-the-file.*from-the-option/s);
});

test("with authentication, the server has the root token", async () => {
  writeFileSync("token", "0123456789abcdefghijklmnopqrstuvwxyz\n");
  await using server = await start({ args: ["--auth=tokens", "--root-token-file=token"] });
  expect(run(server, ["list"])).toContain(server.basin);
});

test("a failed start says why", async () => {
  await expect(start({ args: ["--init-file", "missing.toml"] })).rejects.toThrow(/exited with status.*missing\.toml/s);
  await expect(start({ basin: "NO" })).rejects.toThrow(/"NO"\n.*basin/);
  // @ts-expect-error: the declarations refuse it too.
  await expect(start({ args: "--no-console" })).rejects.toThrow("must be an array");
  // @ts-expect-error: as above.
  await expect(start({ bassin: "misspelled" })).rejects.toThrow('unknown option "bassin"');
  execFileSync("mkfifo", ["never.toml"]);
  await expect(start({ args: ["--init-file", "never.toml"], timeoutMs: 100 })).rejects.toThrow("within 100 ms");
});

test("the command passes on the exit status, and tells a Mac user what to do", () => {
  expect(spawnSync(process.execPath, [cli, "--unknown"]).status).toBe(2);
  const script = 'Object.defineProperty(process, "platform", { value: "darwin" }); require(process.argv[1])';
  expect(`${spawnSync(process.execPath, ["-e", script, cli]).stderr}`).toMatch(/^millrace: .*darwin.*container/);
});

test.each(["process", "group"])("a signal to the command's %s reaches the program once", async (target) => {
  // Node.js stands in for the program, and counts.
  const counter = `let count = 0; process.stdin.resume();
    process.on("SIGINT", () => console.log(++count)).on("SIGTERM", () => setTimeout(() => process.exit(count), 200));
    console.log("ready")`;
  writeFileSync("stand-in.cjs", `require(${JSON.stringify(installed)}).program = () => process.execPath`);
  const command = spawn(process.execPath, ["-r", "./stand-in.cjs", cli, "-e", counter], { detached: true });
  await once(command.stdout, "data");
  // Two signals that are pending together would count as one.
  if (target === "group") command.kill("SIGSTOP");
  process.kill(Number(command.pid) * (target === "group" ? -1 : 1), "SIGINT");
  await once(command.stdout, "data");
  command.kill("SIGCONT");
  command.kill("SIGTERM");
  expect(await once(command, "exit")).toEqual([1, null]);
});

test.each(["is killed", "forgets to stop"])("nothing outlives a test that %s", async (how) => {
  const cwd = resolve(mkdtempSync("empty-"));
  const script = "require(process.argv[1]).start().then(({ pid }) => console.log(pid)); process.stdin.resume()";
  const child = spawn(process.execPath, ["-e", script, installed], { cwd, env: { HOME: cwd, TMPDIR: cwd } });
  const pid = Number(await once(child.stdout, "data"));
  const running = async () => /State:\s+[^\sZ]/.test(await readFile(`/proc/${pid}/status`, "utf8").catch(() => ""));
  expect(await running()).toBe(true);
  if (how === "is killed") child.kill("SIGKILL");
  else child.stdin.end();
  expect(await once(child, "exit")).toEqual(how === "is killed" ? [null, "SIGKILL"] : [0, null]);
  await expect.poll(running, { timeout: 60_000 }).toBe(false);
  expect(readdirSync(cwd)).toEqual([]);
});
