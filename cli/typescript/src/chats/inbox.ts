// This device's copy of one home's inbox, and the sync stream that keeps it current.

import { blake3 } from "@noble/hashes/blake3.js";
import type { QuorateError } from "../api/errors.ts";
import { base64url, concat, utf8 } from "../core/bytes.ts";
import * as s from "../core/shape.ts";
import { Notifier, abortable, backoffMs, hasKind, onAbort, sleep } from "../core/tasks.ts";
import { type Home, NO_CHAT } from "../net/home.ts";
import { type HomeNodes, silent, slow } from "../net/homes.ts";
import type { Nodes } from "../net/nodes.ts";
import type { Reader } from "./genesis.ts";
import { type Row, rowShape } from "./rows.ts";

/** While slices arrive, the copy has new rows beside old ones. */
const ROWS_MAX = 2 * (10_000 + 256);
const SYNC_MS_MAX = 60_000;
/** A stream that ends sooner counts as a failure. */
const STEADY_MS = 5_000;
/** Streams in a row that end before `synced`, after which the device counts as offline. */
const BROKEN_MAX = 3;
const AWAITED_MAX = 64;
/** Among several homes, one has an outage if its inbox takes this long, or pauses for two probes. */
const LATE_MS = 10_000;

const sliceOf = (chat: string) => parseInt(chat.slice(0, 2), 16) >> 2;
const tag = (bytes: Uint8Array) => blake3(bytes).slice(0, 16);

export function cursorOf(rows: Iterable<Pick<Row, "chat" | "json">>): string {
  const slices = Array.from({ length: 64 }, (): Uint8Array[] => []);
  for (const row of [...rows].sort((a, b) => (a.chat < b.chat ? -1 : 1))) {
    slices[sliceOf(row.chat)]?.push(tag(utf8(row.json)));
  }
  return base64url(concat(...slices.map((tags) => tag(concat(...tags)))));
}

export type InboxEvent =
  /** The row of this chat is new, has changed or is gone. */
  | { type: "row"; chat: string }
  | { type: "account"; number: number }
  | { type: "synced" | "restored" }
  | { type: "failed"; error: QuorateError };

export class Inbox {
  readonly rows = new Map<string, Row>();
  /** Whether a stream is open, and has covered every write from before it was opened. */
  isSynced = false;
  /** Whether the account has more chats than an inbox holds. */
  hasMore = false;
  /** Changes when the home is restored, after which ids and revisions may be used again. */
  restoredMs: number | undefined;
  /** Why the rows did not arrive. It stays until they do, also while no stream is open. */
  outage: QuorateError | undefined;
  readonly #home: Home;
  readonly #name: string;
  readonly #nodes: Nodes;
  readonly #hasPeers: boolean;
  readonly #row: s.Shape<Row>;
  readonly #closed: AbortSignal;
  readonly #listeners = new Set<(event: InboxEvent) => void>();
  readonly #observers: ((event: InboxEvent) => void)[] = [];
  readonly #settled = new Notifier();
  /** Writes of this device that the rows may not show yet. */
  #awaited: (() => boolean)[] = [];
  #failure: Error | undefined;
  #lateTimer: ReturnType<typeof setTimeout> | undefined;
  #running: AbortController | undefined;

  constructor(home: Home, reader: Reader & HomeNodes, closed: AbortSignal, hasPeers: boolean) {
    this.#home = home;
    this.#name = reader.name;
    this.#nodes = reader.nodes;
    this.#hasPeers = hasPeers;
    this.#row = rowShape(reader);
    this.#closed = closed;
    onAbort(closed, () => {
      this.#stop();
      this.#settled.notify();
    });
  }

  /** Keeps the stream open until the returned function is called. */
  listen(listener: (event: InboxEvent) => void): () => void {
    this.#listeners.add(listener);
    if (!this.#running) this.#restart();
    return () => {
      this.#listeners.delete(listener);
      if (this.#listeners.size === 0) this.#stop();
    };
  }

  /** Like {@link listen} for the whole session, but it keeps no stream open. */
  observe(observer: (event: InboxEvent) => void): void {
    this.#observers.push(observer);
  }

  /** Notes a write. Until `shows` holds, {@link current} does not trust an open stream. */
  expect(chat: string, shows: (row: Row | undefined) => boolean = () => false): void {
    if (!this.#running) return;
    const all = [
      ...this.#awaited.filter((isShown) => !isShown()),
      () => shows(this.rows.get(chat)),
    ];
    this.#awaited = all.length <= AWAITED_MAX ? all : [() => false];
  }

  /** Returns the rows once they show every earlier write of this device. */
  async current(signal?: AbortSignal): Promise<ReadonlyMap<string, Row>> {
    const release = this.listen(() => {});
    try {
      this.#awaited = this.#awaited.filter((isShown) => !isShown());
      if (this.#awaited.length > 0 || this.#failure) this.#restart();
      while (!this.isSynced) {
        this.#closed.throwIfAborted();
        await abortable(this.#settled.next(), signal);
        if (this.#failure) throw this.#failure;
      }
      return this.rows;
    } finally {
      release();
    }
  }

  /** Resolves as soon as there is an outage. */
  async nextOutage(signal: AbortSignal): Promise<QuorateError> {
    while (!this.outage) await abortable(this.#settled.next(), signal);
    return this.outage;
  }

  #noteOutage(error: QuorateError): void {
    error.home ??= this.#name;
    this.outage = error;
    this.#settled.notify();
    this.#emit({ type: "failed", error });
  }

  /** Notes an outage unless the stream goes on in time. The attempt itself continues. */
  #expectProgress(beganMs: number): void {
    clearTimeout(this.#lateTimer);
    if (!this.#hasPeers || this.isSynced || this.outage) return;
    const [pauseMs, leftMs] = [2 * this.#nodes.probeMs, beganMs + LATE_MS - Date.now()];
    const note = () => this.#noteOutage((leftMs < pauseMs ? slow : silent)(this.#name));
    this.#lateTimer = setTimeout(note, Math.min(pauseMs, leftMs));
  }

  #stop(): void {
    clearTimeout(this.#lateTimer);
    this.#running?.abort();
    this.#running = this.#failure = undefined;
    this.#awaited = [];
    this.isSynced = false;
  }

  #restart(): void {
    this.#stop();
    if (this.#closed.aborted) return;
    this.#running = new AbortController();
    // It rejects only when it is aborted.
    void this.#run(this.#running.signal).catch(() => {});
  }

  async #run(signal: AbortSignal): Promise<never> {
    for (let failures = 0, broken = 0; ; failures++) {
      const began = Date.now();
      try {
        await this.#follow(signal);
        signal.throwIfAborted();
        broken = this.isSynced ? 0 : broken + 1;
        if (broken >= BROKEN_MAX) throw silent(this.#name);
      } catch (error) {
        signal.throwIfAborted();
        clearTimeout(this.#lateTimer);
        this.isSynced = false;
        this.#noteOutage((this.#failure = error as QuorateError));
      }
      if (this.isSynced && Date.now() - began > STEADY_MS) failures = 0;
      this.isSynced = false;
      const maxMs = hasKind(this.#failure, "offline", "quorum") ? 3_000 : 15_000;
      await sleep(failures && backoffMs(failures, maxMs), signal);
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const query = { cursor: this.rows.size > 0 ? cursorOf(this.rows.values()) : undefined };
    const stream = new AbortController();
    const unlink = onAbort(signal, () => stream.abort());
    const late = setTimeout(() => stream.abort(silent(this.#name)), SYNC_MS_MAX);
    const beganMs = Date.now();
    this.#expectProgress(beganMs);
    try {
      const call = { path: "/v1/sync", query, access: NO_CHAT, signal: stream.signal };
      for await (const event of await this.#home.events(call)) {
        // After `end`, the next request finds out whether the device may go on.
        if (event.event === "end" || signal.aborted) return;
        if (event.event === "synced") clearTimeout(late);
        this.#apply(event);
        this.#expectProgress(beganMs);
      }
    } finally {
      clearTimeout(late);
      unlink();
    }
  }

  #apply(event: Record<string, unknown>): void {
    switch (event.event) {
      case "opened": {
        const before = this.restoredMs;
        this.restoredMs = s.count(event.restored_ms, "restored_ms");
        if (before !== undefined && before !== this.restoredMs) this.#emit({ type: "restored" });
        break;
      }
      case "slice": {
        const rows = s.list(this.#row, ROWS_MAX)(event.rows, "rows");
        const kept = new Set(rows.map((row) => row.chat));
        for (const chat of this.rows.keys()) {
          if (sliceOf(chat) === event.slice && !kept.has(chat)) this.#remove(chat);
        }
        for (const row of rows) this.#put(row);
        break;
      }
      case "chat":
        return this.#put(this.#row(event.row, "row"));
      case "left":
        return this.#remove(s.id(event.chat, "chat"));
      case "account":
        // The signer of a revocation chooses any 64-bit number.
        return this.#emit({ type: "account", number: s.isCount(event.number) ? event.number : 0 });
      case "synced":
        [this.isSynced, this.hasMore, this.#failure] = [true, event.more === true, undefined];
        this.outage = undefined;
        this.#emit({ type: "synced" });
        this.#settled.notify();
    }
  }

  #put(row: Row): void {
    const before = this.rows.get(row.chat);
    if (before?.json === row.json) return;
    if (!before && this.rows.size >= ROWS_MAX) throw s.malformed("it has more rows than an inbox");
    this.rows.set(row.chat, row);
    this.#emit({ type: "row", chat: row.chat });
  }

  #remove(chat: string): void {
    if (this.rows.delete(chat)) this.#emit({ type: "row", chat });
  }

  #emit(event: InboxEvent): void {
    for (const listener of this.#listeners) listener(event);
    for (const observer of this.#observers) observer(event);
  }
}
