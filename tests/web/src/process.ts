// Child processes, temporary directories and waiting.

import { type ChildProcess, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { closeSync, existsSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { type AddressInfo, type Server, createServer } from "node:net";
import { constants, tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** The root of the checkout. */
export const ROOT = resolve(import.meta.dirname, "../../..");

/** How long a test waits for any event. It is long, so that a busy machine fails no test. */
export const WAIT_MS = Number(process.env.QUORATE_WAIT_MS ?? 120_000);

const children = new Set<ChildProcess>();
const directories: string[] = [];

process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  for (const dir of directories) rmSync(dir, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => process.exit(128 + constants.signals[signal]));
}

/** Creates a directory that is removed when this process exits, unless `QUORATE_KEEP` is set. */
export function temporaryDirectory(): string {
  const dir = mkdtempSync(join(tmpdir(), "quorate-web-"));
  if (process.env.QUORATE_KEEP) console.error(`Keeping ${dir}`);
  else directories.push(dir);
  return dir;
}

/** Finds a program in the directory `QUORATE_BIN`, by default `target/debug`. */
export function program(name: "quorate" | "quorate-node"): string {
  const path = resolve(ROOT, process.env.QUORATE_BIN ?? "target/debug", name);
  if (!existsSync(path))
    throw new Error(`${path} is missing. Run 'cargo build --workspace --bins'.`);
  return path;
}

/** A running program, whose output goes to a file. */
export class Process {
  readonly log: string;
  /** Resolves to the exit code, or to `null` after a signal. */
  readonly ended: Promise<number | null>;
  readonly #child: ChildProcess;

  constructor(command: string[], log: string, env: Record<string, string> = {}) {
    const output = openSync(log, "a");
    // The kernel ends the child even if this process dies of SIGKILL.
    const child = spawn("setpriv", ["--pdeathsig", "KILL", ...command], {
      stdio: ["ignore", output, output],
      env: { ...process.env, ...env },
    });
    closeSync(output);
    children.add(child);
    this.log = log;
    this.#child = child;
    this.ended = once(child, "exit").then(([code]) => (children.delete(child), code));
  }

  get running(): boolean {
    return children.has(this.#child);
  }

  /** Returns the end of the output. */
  output(lines = 40): string {
    return readFileSync(this.log, "utf8").split("\n").slice(-lines).join("\n");
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  async kill(): Promise<void> {
    this.signal("SIGKILL");
    await this.ended;
  }

  /** Waits until `url` answers with success. Fails at once if the program ends. */
  async ready(url: string): Promise<void> {
    try {
      await eventually(async () => !this.running || (await fetch(url)).ok);
    } catch (cause) {
      throw new Error(`${url} is not ready:\n${this.output()}`, { cause });
    }
    if (!this.running) throw new Error(`The program of ${url} has ended:\n${this.output()}`);
  }
}

/** Repeats `attempt` until it neither throws nor returns `false`, `null` or `undefined`. */
export async function eventually<T>(
  attempt: () => T | Promise<T>,
): Promise<Exclude<T, false | null | undefined>> {
  const until = Date.now() + WAIT_MS;
  for (;;) {
    try {
      const value = await attempt();
      if (value === false || value == null) throw new Error(`Still ${value}: ${attempt}`);
      return value as Exclude<T, false | null | undefined>;
    } catch (error) {
      if (Date.now() > until) throw error;
    }
    await sleep(150);
  }
}

/** Listens on a free port of 127.0.0.1, and returns the port. */
export async function listen(server: Server): Promise<number> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return (server.address() as AddressInfo).port;
}

const reserved = new Set<number>();

/** Finds a free port that neither outgoing connections nor a deployment's nodes will take. */
export async function freePort(): Promise<number> {
  for (;;) {
    // Browsers refuse port 10080.
    const port = randomInt(10_100, 20_000);
    if (reserved.has(port)) continue;
    reserved.add(port);
    const server = createServer().listen(port, "127.0.0.1");
    if (await once(server, "listening").catch(() => false)) {
      await once(server.close(), "close");
      return port;
    }
  }
}
