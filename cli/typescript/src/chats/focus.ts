// The sync stream reports a chat at most four times a second, which would slow a lively
// conversation down. So a second stream reports new messages of the chat that is in use.

import { count } from "../core/shape.ts";
import { sleep } from "../core/tasks.ts";
import type { Home } from "../net/home.ts";

/** A node serves few such streams, so an idle device gives its own back. */
const IDLE_MS = 120_000;
/** The least time between two streams. */
const PAUSE_MS = 1_000;
const PAUSE_AFTER_FAILURE_MS = 20_000;

export class Focus {
  readonly #home: Home;
  readonly #listeners = new Set<(chat: string, id: number) => void>();
  #wanted = { chat: "", untilMs: 0 };
  #open: { chat: string; stream: AbortController } | undefined;

  constructor(home: Home) {
    this.#home = home;
  }

  /** Notes that the user reads or writes in this chat. */
  touch(chat: string): void {
    this.#wanted = { chat, untilMs: Date.now() + IDLE_MS };
    this.#adjust();
  }

  /** Reports the ids of new messages. It can miss some, and the sync stream reports them all. */
  listen(listener: (chat: string, id: number) => void): () => void {
    this.#listeners.add(listener);
    this.#adjust();
    return () => {
      this.#listeners.delete(listener);
      this.#adjust();
    };
  }

  #adjust(): void {
    const { chat, untilMs } = this.#wanted;
    const isWanted = this.#listeners.size > 0 && Date.now() < untilMs;
    if (!this.#open && isWanted) void this.#follow(chat);
    else if (!isWanted || this.#open?.chat !== chat) this.#open?.stream.abort();
  }

  async #follow(chat: string): Promise<void> {
    const { signal } = (this.#open = { chat, stream: new AbortController() }).stream;
    const began = Date.now();
    const idleCheck = setInterval(() => this.#adjust(), IDLE_MS / 4);
    try {
      const call = { path: "/v1/events", access: { act: "read", chats: [chat] }, signal } as const;
      for await (const event of await this.#home.events(call)) {
        if (event.event !== "message" || event.revision !== 0) continue;
        for (const listener of this.#listeners) listener(chat, count(event.id, "id"));
      }
    } catch {
      // The sync stream still works, or reports the failure.
      await sleep(PAUSE_AFTER_FAILURE_MS, signal).catch(() => {});
    }
    clearInterval(idleCheck);
    if (this.#listeners.size > 0) await sleep(Math.max(0, began + PAUSE_MS - Date.now()));
    this.#open = undefined;
    this.#adjust();
  }
}
