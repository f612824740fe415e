import { batch, signal } from "@preact/signals";
import type { Change, Chat, HistoryOptions, HistoryPage, Message } from "@quorate/sdk";
import { retryDelayMs } from "../lib/errors.ts";
import type { Position, Target } from "../ui/Scroller.tsx";

const PAGE = 60;
/** The most messages that scrolling adds in one frame. Drawing a whole page takes several frames' time. */
export const PER_FRAME = 15;
/** The most messages in memory and in the document, however long the chat is. */
export const MAX_MESSAGES = 240;
/** The next page is read when fewer screens than this are left. */
const AHEAD_SCREENS = 2;
const MAX_DELETED_RANGES = 4_096;

/** A run of consecutive messages of one chat, which moves as the reader scrolls. */
export class History {
  /** Undefined until the first page has arrived. */
  readonly page = signal<HistoryPage | undefined>(undefined);
  readonly target = signal<Target | undefined>(undefined);
  /** Why the last read failed. If waiting can help, it is repeated. */
  readonly error = signal<unknown>(undefined);
  readonly atEnd = signal(true);
  /** Grows when messages outside the run may have changed, so that quotes are read again. */
  readonly edits = signal(0);

  readonly chat: Pick<Chat, "id" | "history" | "message">;
  private reading: AbortController | undefined;
  private retryTimer: ReturnType<typeof setTimeout> | undefined;
  /** Changes that arrived during a read. Its page may be older than they are. */
  private meanwhile: Change[] = [];
  private position: Position | undefined;
  /** No message up to this id is missing from the end of the run. */
  private completeTo = 0;
  /** The latest deletions. The answer to a write and its event can arrive on either side of one. */
  private deleted: [number, number][] = [];

  constructor(chat: History["chat"]) {
    this.chat = chat;
  }

  close(): void {
    this.reading?.abort();
    this.reading = undefined;
    clearTimeout(this.retryTimer);
  }

  /** Scrolls to a message or to the end, and reads the page around it if needed. */
  show(target: Target): void {
    const page = this.page.peek();
    const { id } = target;
    const loaded =
      id === undefined ? page && page.newer === undefined : page?.messages.some((m) => m.id === id);
    if (loaded) {
      this.close();
      batch(() => {
        this.error.value = undefined;
        this.target.value = { ...target };
      });
      return;
    }
    void this.read(id === undefined ? {} : { around: id }, (read) => {
      this.page.value = read;
      // The message may have been deleted. Then the next one is shown.
      const next = id === undefined ? undefined : read.messages.find((message) => message.id >= id);
      this.target.value = next ? ({ ...target, id: next.id } as Target) : {};
    });
  }

  /** Reads on in the direction in which the reader nears the edge of the run. */
  move(position: Position): void {
    this.position = position;
    this.atEnd.value = position.atEnd;
    const page = this.page.peek();
    if (!page || this.reading || this.error.peek()) return;
    const { above, below } = position;
    const full = page.messages.length + PAGE > MAX_MESSAGES;
    if (page.older !== undefined && above < AHEAD_SCREENS && (!full || above < below / 2)) {
      void this.read(
        { before: page.older },
        ({ messages, older }) => this.merge(messages, { older }, "oldest"),
        splitUpwards,
      );
    } else if (page.newer !== undefined && below < AHEAD_SCREENS && (!full || below < above / 2)) {
      void this.read(
        { after: page.newer },
        ({ messages, newer }) => this.merge(messages, { newer }, "newest"),
        splitDownwards,
      );
    }
  }

  /** Reads the messages up to `last`, if the run should have them and does not. */
  catchUp(last: number): void {
    if (this.reading || this.error.peek()) return;
    const page = this.page.peek();
    if (!page || page.newer !== undefined || this.completeTo >= last) return;
    void this.read({ after: this.completeTo }, ({ messages, newer }) => {
      const earlier = this.page.peek()!.messages.filter(({ id }) => id <= (newer ?? Infinity));
      this.page.value = { ...this.page.peek()!, messages: earlier };
      this.merge(messages, { newer }, this.position?.atEnd === false ? "oldest" : "newest");
      this.completeTo = Math.max(this.completeTo, newer ?? last);
    });
  }

  apply(change: Change): void {
    if (change.type === "reset") {
      const id = this.position?.atEnd ? undefined : this.position?.lastSeen;
      this.page.value = undefined;
      this.deleted = [];
      this.edits.value++;
      this.show(id === undefined ? {} : { id, align: "center" });
      return;
    }
    if (this.reading) this.meanwhile.push(change);
    const page = this.page.peek();
    if (!page) return;
    if (change.type === "deleted") {
      this.deleted = [...this.deleted, ...change.ranges].slice(-MAX_DELETED_RANGES);
      this.merge([], {}, "newest");
      this.edits.value++;
    } else if (change.type === "message") {
      const { message } = change;
      if (message.revision > 0) this.edits.value++;
      if (message.id === this.completeTo + 1) this.completeTo++;
      const inRun = message.id >= (page.older ?? 1) && message.id <= (page.newer ?? Infinity);
      if (inRun) this.merge([message], {}, this.position?.atEnd === false ? "oldest" : "newest");
    }
  }

  /** Adds messages, and drops those beyond the limit at the end that `keep` does not name. */
  private merge(added: Message[], edges: Partial<HistoryPage>, keep: "oldest" | "newest"): void {
    const page = { ...this.page.peek()!, ...edges };
    const byId = new Map(page.messages.map((message) => [message.id, message]));
    for (const message of added) {
      if (message.revision > (byId.get(message.id)?.revision ?? -1)) byId.set(message.id, message);
    }
    page.messages = [...byId.values()]
      .filter(({ id }) => !this.deleted.some(([first, last]) => first <= id && id <= last))
      .sort((a, b) => a.id - b.id);
    if (page.messages.length > MAX_MESSAGES && keep === "oldest") {
      page.messages = page.messages.slice(0, MAX_MESSAGES);
      page.newer = page.messages.at(-1)!.id;
    } else if (page.messages.length > MAX_MESSAGES) {
      page.messages = page.messages.slice(-MAX_MESSAGES);
      page.older = page.messages[0]!.id;
    }
    this.page.value = page;
  }

  /** Reads a page, and gives `use` one of its parts in each frame. */
  private async read(
    options: HistoryOptions,
    use: (page: HistoryPage) => void,
    split = (page: HistoryPage) => [page],
  ): Promise<void> {
    this.close();
    const reading = (this.reading = new AbortController());
    const { signal } = reading;
    this.meanwhile = [];
    try {
      const parts = split(await this.chat.history({ ...options, limit: PAGE, signal }));
      for (const part of parts) {
        if (part !== parts[0]) await new Promise(requestAnimationFrame);
        if (signal.aborted) return;
        this.reading = undefined;
        batch(() => {
          this.error.value = undefined;
          if (options.before === undefined)
            this.completeTo = part.messages.at(-1)?.id ?? options.after ?? 0;
          use(part);
          for (const change of this.meanwhile) this.apply(change);
          if (part !== parts.at(-1)) this.reading = reading;
        });
      }
    } catch (error) {
      if (signal.aborted) return;
      this.reading = undefined;
      this.error.value = error;
      this.retry = () => void this.read(options, use, split);
      const delayMs = retryDelayMs(error);
      if (delayMs) this.retryTimer = setTimeout(this.retry, delayMs);
    }
  }

  /** Repeats the read that failed last. */
  retry = (): void => {};
}

/** Splits a page into the pages that shorter reads towards older messages would have returned. */
function splitUpwards(page: HistoryPage): HistoryPage[] {
  if (page.messages.length <= PER_FRAME) return [page];
  const messages = page.messages.slice(-PER_FRAME);
  const rest = { ...page, messages: page.messages.slice(0, -PER_FRAME) };
  return [{ ...page, messages, older: messages[0]!.id }, ...splitUpwards(rest)];
}

/** Like `splitUpwards`, towards newer messages. */
function splitDownwards(page: HistoryPage): HistoryPage[] {
  if (page.messages.length <= PER_FRAME) return [page];
  const messages = page.messages.slice(0, PER_FRAME);
  const rest = { ...page, messages: page.messages.slice(PER_FRAME) };
  return [{ ...page, messages, newer: messages.at(-1)!.id }, ...splitDownwards(rest)];
}
