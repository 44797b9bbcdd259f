/// <reference lib="esnext.disposable" preserve="true" />
// Starts a private Millrace server for a test. This compiles to CommonJS, which both `import` and `require` can load.

import { execFile, spawn } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";

const LOG_LINES = 200;

export interface StartOptions {
  /** The basin to create. The default is `test-basin`. */
  basin?: string;
  /** Further options of `millrace dev`. */
  args?: readonly string[];
  /** How long to wait for the server. The default is a minute. */
  timeoutMs?: number;
}

export interface Server extends AsyncDisposable {
  /** The account and basin endpoint. */
  readonly url: string;
  /** A basin that creates streams on their first append. */
  readonly basin: string;
  /** The argument for `new S2()`. */
  readonly clientOptions: { accessToken: string; endpoints: { account: string; basin: string } };
  /** The variables that point S2's SDKs and the `millrace` command at this server. */
  readonly env: Record<"MILLRACE_ENDPOINTS" | "S2_ACCOUNT_ENDPOINT" | "S2_BASIN_ENDPOINT" | "S2_ACCESS_TOKEN", string>;
  /** The server's process ID. */
  readonly pid: number;
  /** The last lines that the server printed. */
  readonly log: string;
  /** Stops the server and discards its data. Further calls do nothing. */
  stop(): Promise<void>;
}

/** The path of this package's `millrace` program. */
export function program(): string {
  // package.json restricts neither `os` nor `cpu`, so that one lock file installs on every machine of a team.
  const platform = `${process.platform}-${process.arch}`;
  const path = join(__dirname, "..", "bin", platform, "millrace");
  if (existsSync(path)) return path;
  const remedy = ["linux-x64", "linux-arm64"].includes(platform)
    ? 'Build the package with: make dist ARCH="amd64 arm64"'
    : "Millrace needs Linux on x86-64 or ARM64: use its container image, or WSL 2 on Windows.";
  throw new Error(`millrace-server has no program for ${platform}. ${remedy}`);
}

/** Leaves out the settings that are meant for other servers. */
function environment() {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(MILLRACE|S2)_|_PROXY$/i.test(name)));
}

/** Unlike a request from this process, the command is not affected by the test's HTTP mocks. */
function createBasin(server: Server, timeout: number): Promise<void> {
  const args = ["create", "--if-not-exists", "--create-stream-on-append", "--", server.basin];
  const env = { ...environment(), ...server.env, S2_SSL_NO_VERIFY: "true" };
  return new Promise((resolve, reject) => {
    execFile(program(), args, { env, timeout }, (error, _, stderr) => {
      if (error) reject(new Error(`failed to create the basin "${server.basin}"\n${stderr || error.message}`));
      else resolve();
    });
  });
}

/**
 * Starts a server in memory on a free port, creates a basin, and resolves when both are ready. The server does not keep
 * this process alive, and exits with it at the latest, even if this process is killed.
 */
export async function start(options: StartOptions = {}): Promise<Server> {
  const { basin = "test-basin", args = [], timeoutMs = 60_000, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`unknown option "${unknown}": expected basin, args or timeoutMs`);
  if (!Array.isArray(args)) throw new TypeError('args must be an array, such as ["--init-file", "streams.toml"]');
  const tokenFile = /--root-token-file[=\n](.+)/.exec(args.join("\n"))?.[1];
  const accessToken = tokenFile ? readFileSync(tokenFile, "utf8").trim() : "local";
  // The server exits when the pipe to its standard input closes. It is detached so that Ctrl-C does not reach it first.
  const child = spawn(program(), ["dev", "--ephemeral", ...args], { env: environment(), detached: true });
  const handles = [child, child.stdin as Socket, child.stdout as Socket, child.stderr as Socket];
  const closed = new Promise((resolve) => child.on("close", (code, signal) => resolve(signal ?? `status ${code}`)));
  const lines: string[] = [];
  let timer: NodeJS.Timeout | undefined;

  async function stop() {
    for (const handle of handles) handle.ref();
    if (child.pid) child.kill("SIGKILL");
    await closed;
  }

  try {
    const url = await new Promise<string>((resolve, reject) => {
      const fail = (why: string) => reject(new Error([`millrace ${why}`, ...lines].join("\n")));
      timer = setTimeout(fail, timeoutMs, `did not start within ${timeoutMs} ms`);
      child.on("error", (error) => fail(`could not be run (it needs glibc, which Alpine lacks): ${error.message}`));
      closed.then((status) => fail(`exited with ${status}`));
      // Both are read to the end, so that the server never waits for a full pipe.
      for (const input of [child.stdout, child.stderr]) {
        createInterface({ input }).on("line", (line) => {
          if (lines.push(line) > LOG_LINES) lines.shift();
          if (line.startsWith("listening ")) resolve(line.slice("listening ".length));
        });
      }
    });
    const server: Server = {
      url,
      basin,
      clientOptions: { accessToken, endpoints: { account: url, basin: url } },
      env: { MILLRACE_ENDPOINTS: url, S2_ACCOUNT_ENDPOINT: url, S2_BASIN_ENDPOINT: url, S2_ACCESS_TOKEN: accessToken },
      pid: child.pid as number,
      get log() {
        return lines.join("\n");
      },
      stop,
      [Symbol.asyncDispose]: stop,
    };
    await createBasin(server, timeoutMs);
    for (const handle of handles) handle.unref();
    return server;
  } catch (error) {
    await stop();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}
