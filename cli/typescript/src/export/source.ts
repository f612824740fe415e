// Reads one home for an export, within limits that an honest home does not reach.

import type { HomeLimits } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { allBlocks } from "../chats/blocks.ts";
import type { Context } from "../chats/context.ts";
import { genesisText, readGenesis } from "../chats/genesis.ts";
import { type Bytes, utf8 } from "../core/bytes.ts";
import { parseExactly } from "../core/json.ts";
import * as s from "../core/shape.ts";
import { TIMER_MS_MAX, abortable, hasKind, onAbort, sleep } from "../core/tasks.ts";
import { type Call, NO_CHAT } from "../net/home.ts";
import { readBytes } from "../net/nodes.ts";

export const PAGE_ITEMS = 256;
const CHATS_MAX = 100_000;
/** Honest pages can be empty, for example where messages are hidden. */
const SPARE_PAGES = 4096;
/** Each further page must be paid with this much data. A full one has more than 32 KiB. */
const BYTES_PER_PAGE = 4096;
/** Waits for the release budget in one call. Together they refill the keys of three full pages. */
const WAITS_MAX = 14;
const WAIT_MS_MAX = 20 * 60_000;

/** Writes each value that a home has sent on a line, with its numbers as they were. */
export function linesOf(values: readonly unknown[], indent = 0): Uint8Array {
  try {
    const lines = values.map((value) => `${JSON.stringify(value, null, indent)}\n`);
    return utf8(lines.join(""));
  } catch {
    throw s.malformed("it is nested too deeply");
  }
}

const chatShape = s.object({
  id: s.id,
  messages: s.count,
  deleted: s.count,
  epochs: s.count,
  created_ms: s.count,
  public: s.flag,
  ttl_s: s.optional(s.count),
  annotations: s.optional(s.count),
  pending_until_ms: s.optional(s.count),
  genesis: genesisText,
});
export type ListedChat = s.Of<typeof chatShape> & ReturnType<typeof readGenesis>;

const nextShape: s.Shape<string | number> = (value, path) =>
  typeof value === "number" ? s.count(value, path) : s.text(64)(value, path);

export class Source {
  readonly cx: Context;
  /** Why the export does not get the rest of this home. */
  error: QuorateError | undefined;
  readonly #stop = new AbortController();
  readonly #onWait: (untilMs: number) => void;
  #pagesLeft = SPARE_PAGES;
  #bytesLeft = Infinity;

  constructor(cx: Context, signal: AbortSignal, onWait = (_untilMs: number) => {}) {
    this.cx = cx;
    this.#onWait = onWait;
    onAbort(signal, () => this.#stop.abort(signal.reason));
  }

  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** Fails all present and later calls with this error. */
  giveUp(error: QuorateError): void {
    error.home ??= this.cx.name;
    this.#stop.abort((this.error ??= error));
  }

  /** Gives the home up if `work` exceeds the limits. A hostile one can send data without end. */
  async within<T>({ ms, bytes }: HomeLimits, work: () => Promise<T>): Promise<T> {
    this.#bytesLeft = bytes;
    const timer = setTimeout(() => this.#exceed("time"), Math.min(ms, TIMER_MS_MAX));
    return work().finally(() => clearTimeout(timer));
  }

  /** Counts bytes that the home has sent. */
  received(bytes: Bytes): Bytes {
    if ((this.#bytesLeft -= bytes.length) < 0) this.#exceed("data");
    return bytes;
  }

  #exceed(what: string): void {
    const message = `home ${this.cx.name} has used up its ${what} for one export`;
    const nextStep = "export again with this archive as `previous`, or raise `homeLimits`";
    this.giveUp(new QuorateError("limit", "export_limit", message, { nextStep }));
  }

  /** Notes that the archive got this many bytes of the home. */
  credit(bytes: number): void {
    this.#pagesLeft += bytes / BYTES_PER_PAGE;
  }

  /** Counts an answer that may have had no data, and gives the home up after too many. */
  charge(): void {
    if (--this.#pagesLeft < 0) this.giveUp(s.malformed("too many pages have no data"));
  }

  /** Runs `work`, and again after a wait while the account's release budget is exhausted. */
  async patiently<T>(work: () => Promise<T>): Promise<T> {
    for (let waits = 0; ; waits++) {
      this.signal.throwIfAborted();
      try {
        return await abortable(work(), this.signal);
      } catch (error) {
        if (!hasKind(error, "limit")) throw error;
        // Otherwise each of the home's chats could take as long again.
        if (waits >= WAITS_MAX) this.giveUp(error as QuorateError);
        this.signal.throwIfAborted();
        const askedMs = (error as QuorateError).retryMs ?? 0;
        const waitMs = Math.min(Math.max(askedMs, 250 * 2 ** waits), WAIT_MS_MAX);
        this.#onWait(Date.now() + waitMs);
        await sleep(waitMs, this.signal);
      }
    }
  }

  get<T>(call: Call, shape: s.Shape<T>): Promise<T> {
    const read = async (response: Response) =>
      parseExactly(
        new TextDecoder().decode(this.received(await readBytes(response))),
        shape,
        "reply",
      );
    return this.patiently(() => this.cx.home.send({ ...call, signal: this.signal }, read));
  }

  /** Reads a list. The query's `after` rises from page to page, and its `from` falls. */
  async *pages<T>(call: Call, field: string, item: s.Shape<T>, cursor: "after" | "from" = "after") {
    for (let at: string | number | undefined; ; this.charge()) {
      const page = await this.get({ ...call, query: { ...call.query, [cursor]: at } }, s.record);
      yield s.list(item, PAGE_ITEMS)(page[field], field);
      const next = s.optional(nextShape)(page.next, "next");
      if (next === undefined) return;
      if (at !== undefined && !(cursor === "after" ? next > at : next < at))
        throw s.malformed("the next page does not advance");
      at = next;
    }
  }

  /** Lists the chats in which the account is a member, also those that no inbox has room for. */
  async chats(): Promise<ListedChat[]> {
    const call = { path: "/v1/chats", query: { limit: PAGE_ITEMS }, access: NO_CHAT };
    const all: ListedChat[] = [];
    for await (const page of this.pages(call, "chats", chatShape)) {
      for (const chat of page) {
        if (chat.id <= (all.at(-1)?.id ?? "")) throw s.malformed("its chats are out of order");
        all.push({ ...chat, ...readGenesis(this.cx, chat.id, chat.genesis) });
      }
      if (all.length > CHATS_MAX) throw s.malformed(`it has more than ${CHATS_MAX} chats`);
    }
    return all;
  }

  blocks() {
    return allBlocks((call, shape) => this.get(call, shape));
  }
}

/** Returns the messages that these chats have, by the word of their home. */
export const messagesOf = (chats: readonly ListedChat[]) =>
  chats.reduce((sum, chat) => sum + Math.max(0, chat.messages - chat.deleted), 0);
