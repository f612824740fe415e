// Sends a request to one of several equal servers, and repeats it at the next if that may help.

import { QuorateError } from "../api/errors.ts";
import { type Bytes, concat } from "../core/bytes.ts";
import { parseExactly } from "../core/json.ts";
import { type Shape, invalid, malformed } from "../core/shape.ts";
import { backoffMs, onAbort, sleep } from "../core/tasks.ts";
import type { Clock } from "./clock.ts";
import { ProblemError, problemShape } from "./problem.ts";

/** A page of messages has at most 8 MiB of content, and a range of a file 4 MiB. */
const REPLY_BYTES_MAX = 16 << 20;
const ATTEMPT_MS_MAX = 60_000;
/** A piece of a file can take this long on a slow connection. */
const TRANSFER_MS_MAX = 10 * 60_000;
/** Attempts begin for this long after the first failure, which covers the election of a new leader. */
const RETRY_MS_MAX = 15_000;
/** Rounds of all nodes without any answer, after which the device is probably offline. */
const SILENT_ROUNDS_MAX = 4;
/** How long a node may be silent before it is probed. */
export const PROBE_AFTER_MS = 1_500;
/** A hostile home can be slow on purpose, so it does not get more time than this. */
const PROBE_MS_MAX = 5_000;

export interface Request<T> {
  method: string;
  path: string;
  /** Called for each attempt, so that a long retry gets a valid grant. */
  headers?: () => Promise<Record<string, string>>;
  body?: string | Bytes | undefined;
  /** Whether a lost answer leaves the outcome unknown. */
  writes: boolean;
  isTransfer?: boolean;
  signal?: AbortSignal | undefined;
  read(response: Response): Promise<T>;
}

/** Reads a body, but no more than `max` bytes of it. */
export async function readBytes(response: Response, max = REPLY_BYTES_MAX): Promise<Bytes> {
  const reader = response.body?.getReader();
  const parts: Uint8Array[] = [];
  for (let length = 0, part; (part = (await reader?.read())?.value);) {
    if ((length += part.length) > max) {
      await reader?.cancel();
      throw malformed(`it has more than ${max} bytes`);
    }
    // Tiny parts must not fill the memory or the stack.
    if (parts.push(part) > 4096) parts.push(concat(...parts.splice(0)));
  }
  return concat(...parts);
}

export async function readJson<T>(response: Response, shape: Shape<T>): Promise<T> {
  return parseExactly(
    new TextDecoder().decode(await readBytes(response)) || "null",
    shape,
    "reply",
  );
}

/** Refuses an address at which grants or logins would travel unencrypted. */
export function secureUrl(url: string): string {
  const { protocol, hostname } = URL.canParse(url) ? new URL(url) : { protocol: "", hostname: "" };
  const isLoopback = /^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
  if (protocol === "https:" || (protocol === "http:" && isLoopback)) return url;
  throw invalid(`${url} is not an https address`);
}

export class Nodes {
  readonly urls: readonly string[];
  /** Whether a caller has stopped waiting for these servers since their last answer. */
  isSilent = false;
  readonly #home: string | undefined;
  readonly #fetch: typeof fetch;
  readonly #clock: Clock;
  readonly #probePath: string;
  #preferred = 0;
  /** How long the latest answer took to begin. */
  #latencyMs = 0;
  /** Concurrent requests share one probe. */
  #probe: Promise<void> | undefined;

  /** Without `home`, the servers are a sign-in service. */
  constructor(urls: readonly string[], fetcher: typeof fetch, clock: Clock, home?: string) {
    this.urls = [...new Set(urls.map((url) => secureUrl(url).replace(/\/+$/, "")))];
    this.#home = home;
    this.#probePath = home ? "/v1/status" : "/v1/service";
    // A browser's `fetch` refuses to be called as a method of another object.
    this.#fetch = (url, init) => fetcher(url, { ...init, redirect: "error", credentials: "omit" });
    this.#clock = clock;
  }

  send<T>(request: Request<T>): Promise<T> {
    return this.#send(request).catch((error: unknown) => {
      if (error instanceof QuorateError && !request.signal?.aborted) error.home ??= this.#home;
      throw error;
    });
  }

  /** The time for a small answer. It is longer for servers that have been slow. */
  get probeMs(): number {
    return Math.min(Math.max(PROBE_AFTER_MS, 4 * this.#latencyMs), PROBE_MS_MAX);
  }

  /** Whether any node passes a probe. */
  async answers(probeMs = this.probeMs): Promise<boolean> {
    const probes = this.urls.map(
      async (url) => (await this.#answers(url, probeMs)) || Promise.reject(),
    );
    return Promise.any(probes).catch(() => false);
  }

  #answers(url: string | undefined, probeMs = PROBE_AFTER_MS): Promise<boolean> {
    const signal = AbortSignal.timeout(probeMs);
    const probe = this.#fetch(url + this.#probePath, { signal }).then(readBytes);
    return probe.then(Boolean, () => false);
  }

  async #send<T>(request: Request<T>): Promise<T> {
    let deadline: number | undefined;
    let wasSent = false;
    let refusal: ProblemError | undefined;
    for (let attempt = 1; ; attempt++) {
      const node = this.#preferred;
      const headers = (await request.headers?.()) ?? {};
      let cause: unknown;
      try {
        return await this.#attempt(node, request, headers, wasSent);
      } catch (error) {
        request.signal?.throwIfAborted();
        deadline ??= Date.now() + RETRY_MS_MAX;
        if (error instanceof ProblemError) {
          // A person can do more about a missing quorum than a retry can.
          const waitMs = error.quorum ? Infinity : (error.retryMs ?? Infinity);
          if (Date.now() + waitMs > deadline) throw error;
          refusal = error;
        } else if (error instanceof QuorateError) throw error;
        cause = error;
      }
      // `fetch` does not say whether a failed request has left the device.
      wasSent ||= request.writes && (cause !== refusal || !!refusal?.isOutcomeUnknown);
      const round = Math.floor(attempt / this.urls.length);
      if (Date.now() > deadline || (!refusal && round >= SILENT_ROUNDS_MAX)) {
        if (refusal && refusal.isOutcomeUnknown === wasSent) throw refusal;
        const kind = wasSent ? "unknown_outcome" : "offline";
        const nextStep = "check the connection, and repeat the call";
        const who = `${this.#home ? `home ${this.#home} at ` : ""}${this.urls.join(", ")}`;
        throw new QuorateError(kind, kind, `no answer from ${who}`, { nextStep, cause });
      }
      if (this.#preferred === node) this.#preferred = (node + 1) % this.urls.length;
      const askedMs = cause === refusal ? (refusal?.retryMs ?? 0) : 0;
      await sleep(Math.max(askedMs, round && backoffMs(round, 2_000)), request.signal);
    }
  }

  async #attempt<T>(node: number, request: Request<T>, headers: HeadersInit, wasSent: boolean) {
    const { method, path, body = null } = request;
    const attempt = new AbortController();
    const unlink = onAbort(request.signal, () => attempt.abort());
    const timeout = setTimeout(
      () => attempt.abort(),
      request.isTransfer ? TRANSFER_MS_MAX : ATTEMPT_MS_MAX,
    );
    const watchdog = setInterval(async () => {
      await (this.#probe ??= this.#leaveIfDead(node).finally(() => (this.#probe = undefined)));
      if (this.#preferred !== node && !isOver) attempt.abort();
    }, PROBE_AFTER_MS);
    let isOver = false;
    try {
      const init = { method, headers, body, signal: attempt.signal };
      const sentMs = Date.now();
      const response = await this.#fetch(this.urls[node] + path, init);
      this.isSilent = false;
      this.#latencyMs = Date.now() - sentMs;
      this.#clock.observe(Date.parse(response.headers.get("date") ?? ""));
      if (response.ok) return await request.read(response);
      const problem = await readJson(response, problemShape).catch((error: unknown) => {
        // A proxy answers like this for a node that is down.
        throw response.status >= 500 ? new Error(`status ${response.status}`) : error;
      });
      throw new ProblemError(response.status, problem, wasSent);
    } finally {
      isOver = true;
      unlink();
      clearTimeout(timeout);
      clearInterval(watchdog);
    }
  }

  /** A slow request is no reason to leave a node. Failing a probe that another node passes is. */
  async #leaveIfDead(node: number): Promise<void> {
    if (this.urls.length < 2 || this.#preferred !== node) return;
    if (await this.#answers(this.urls[node])) return;
    const other = (await Promise.all(this.urls.map((url) => this.#answers(url)))).findIndex(
      Boolean,
    );
    if (other >= 0 && this.#preferred === node) this.#preferred = other;
  }
}
