// The items that an export has of one chat.

import { pathOf, read } from "../chats/context.ts";
import { type FileRef, openObject, readRange } from "../chats/files.ts";
import type { Row } from "../chats/rows.ts";
import { ALL_DATES } from "../core/dates.ts";
import * as s from "../core/shape.ts";
import { hasCode, ignoring } from "../core/tasks.ts";
import { type ArchiveFile, jsonFile } from "./archive.ts";
import { type ChatReader, ResultFile } from "./result.ts";
import { type ListedChat, PAGE_ITEMS, type Source, linesOf } from "./source.ts";
import { filePath, recordShape } from "./telegram.ts";

/** Chats whose first pages are read while an earlier one is written. */
export const CHATS_AHEAD = 8;

/** One file of the archive, which is either complete or listed as skipped. */
export interface Item {
  /** For the list of what was skipped. */
  what: string;
  /** With it, a later export copies the file instead of reading it. */
  version?: string | undefined;
  /** Returns undefined if there is nothing to export. */
  open(): Promise<ArchiveFile | undefined>;
}

const membersShape = s.object({ members: s.list(s.record, PAGE_ITEMS) });
const pageShape = s.object({
  messages: s.list(s.record, PAGE_ITEMS),
  next: s.optional(s.count),
  closed: s.optional(s.list(s.anything)),
  beyond: s.anything,
});
const objectShape = s.object({ id: s.hexOf(16), epoch: s.count });
const namedShape = s.object({ id: s.hexOf(16), name: s.optional(s.text()) });
/** The account cannot read these in the app either. */
const ignoringUnreadable = ignoring("not_found", "epoch_before_membership");

/** Reads the first value now, so that a failure to begin leaves no file behind. */
async function begun<T>(values: AsyncGenerator<T>): Promise<AsyncIterable<T>> {
  const first = await values.next();
  return (async function* () {
    if (!first.done) yield first.value;
    yield* values;
  })();
}

/** Opens a file with one line for each value. */
export async function linesFile(
  path: string,
  pages: AsyncGenerator<unknown[]>,
): Promise<ArchiveFile> {
  const all = await begun(pages);
  async function* parts() {
    for await (const page of all) yield linesOf(page);
  }
  return { path, parts: parts() };
}

export class ChatItems {
  readonly #source: Source;
  readonly #chat: ListedChat;
  /** Absent if the inbox has no room for the chat. */
  readonly #row: Row | undefined;
  readonly #restoredMs: number | undefined;
  /** The account is known to have joined after all earlier epochs. */
  #firstEpoch = 0;
  /** What the messages and annotations lack, each with the code of the reason. */
  readonly skipped = new Map<string, string>();

  constructor(source: Source, chat: ListedChat, row: Row | undefined) {
    this.#source = source;
    this.#chat = chat;
    this.#row = row;
    this.#restoredMs = source.cx.inbox.restoredMs;
    // The export lacks the hidden content, which comes back if an admin cancels the deletion.
    if (chat.pending_until_ms) this.skipped.set("hidden content", "deletion_pending");
  }

  about(): Item {
    const { id, kind, created_ms, ttl_s = null } = this.#chat;
    const { account, name: home } = this.#source.cx;
    const open = async () => {
      // Members are listed in order of id, so this account follows its predecessor.
      const after = (BigInt(`0x${account}`) - 1n).toString(16).padStart(64, "0");
      const query = kind === "dialogue" ? {} : { after, limit: 1 };
      const call = { path: pathOf(id, "/members"), query, access: read(id) };
      const { members } = await this.#source.get(call, membersShape);
      const other = members.find((member) => kind === "dialogue" && member.account !== account);
      return jsonFile(`chats/${id}/chat.json`, {
        ...{ id, home, kind, public: this.#chat.public, created_ms, ttl_s },
        partner: other?.account ?? null,
        membership: members.find((member) => member.account === account) ?? null,
      });
    };
    return { what: `members of chat ${id}`, open };
  }

  messages(): Item {
    const { id, kind, messages } = this.#chat;
    const pages = this.#recordPages.bind(this);
    const reader: ChatReader = {
      account: this.#source.cx.account,
      kind,
      last: messages,
      record: (at) => this.#source.get(this.#withKeys(`/messages/${at}`), recordShape),
      async *pages(from) {
        for await (const page of pages(from))
          yield page.map((each) => recordShape(each, "message"));
      },
      paths: () => this.#paths(),
      skip: (item, code) => void this.skipped.set(item, code),
    };
    const path = `chats/${id}/telegram/result.json`;
    const open = async () => ({ path, parts: await begun(new ResultFile(reader).parts()) });
    return { what: `chat ${id}`, version: this.#version("messages"), open };
  }

  /** Telegram's form has no place for them. */
  annotations(): Item {
    const { id, annotations } = this.#chat;
    const pages = this.#recordPages(1, "true");
    async function* only() {
      for await (const page of pages) yield page.filter(({ annotation }) => annotation);
    }
    const open = async () =>
      annotations === undefined ? undefined : linesFile(`chats/${id}/annotations.jsonl`, only());
    return { what: `annotations of chat ${id}`, version: this.#version("annotations"), open };
  }

  deletions(): Item {
    const { id } = this.#chat;
    const pages = this.#list("deletions", s.record);
    const open = async () => {
      let first;
      do first = await pages.next();
      while (first.value?.length === 0);
      const { value } = first;
      async function* all() {
        yield value!;
        yield* pages;
      }
      return value ? linesFile(`chats/${id}/deletions.jsonl`, all()) : undefined;
    };
    return { what: `deletions in chat ${id}`, open };
  }

  /** Lists all files, also those that no message names. */
  async files(): Promise<AsyncIterable<Item>> {
    const pages = await begun(this.#list("objects", objectShape));
    const itemOf = (file: s.Of<typeof objectShape>) =>
      this.#file({ ...file, chat: this.#chat.id, old: ALL_DATES });
    return (async function* () {
      let last = "";
      for await (const page of pages) {
        for (const file of page) {
          if (file.id <= last) throw s.malformed("its files are out of order");
          last = file.id;
          yield itemOf(file);
        }
      }
    })();
  }

  #file(file: FileRef & { epoch: number }): Item {
    const source = this.#source;
    const { cx, signal } = source;
    async function* ranges(length: number) {
      for (let from = 0, bytes; from < length; from += bytes.length) {
        bytes = await source.patiently(() => readRange(cx, file, from, length, signal));
        yield source.received(bytes);
      }
    }
    const open = async () => {
      if (file.epoch < this.#firstEpoch) return undefined;
      const found = await source
        .patiently(() => openObject(cx, file, signal))
        .catch((error: unknown) => {
          if (hasCode(error, "epoch_before_membership")) this.#firstEpoch = file.epoch + 1;
          return ignoringUnreadable(error);
        });
      if (!found) return undefined;
      const path = `chats/${file.chat}/telegram/${filePath(file.id, found.name)}`;
      return { path, parts: await begun(ranges(found.length)), size: found.length };
    };
    return {
      what: `file ${file.id} of chat ${file.chat}`,
      version: `${file.chat} ${file.id}`,
      open,
    };
  }

  async #paths(): Promise<Map<unknown, string>> {
    const [call, paths] = [
      { ...this.#withKeys("/objects"), query: { limit: PAGE_ITEMS } },
      new Map(),
    ];
    for await (const page of this.#source.pages(call, "objects", namedShape))
      for (const { id, name } of page) paths.set(id, filePath(id, name));
    return paths;
  }

  /** Ends at the record that was the last when the home listed the chat. */
  async *#recordPages(start: number, annotations?: "true") {
    const call = this.#withKeys("/messages");
    // One damaged message fails its whole page, so the ids below this are read one by one.
    let singlyBelow = 0;
    for (
      let from = Math.max(start, this.#row?.first ?? 1);
      from <= this.#chat.messages;
      this.#source.charge()
    ) {
      const limit = from < singlyBelow ? 1 : PAGE_ITEMS;
      const page = await this.#source
        .get({ ...call, query: { from, limit, annotations } }, pageShape)
        .catch((error: unknown) => {
          if (!hasCode(error, "corrupt")) throw error;
        });
      if (!page) {
        if (limit === 1) this.skipped.set(`message ${from++}`, "corrupt");
        else singlyBelow = from + PAGE_ITEMS;
        continue;
      }
      let last = from - 1;
      for (const { id } of page.messages) {
        if (!s.isCount(id) || id <= last) throw s.malformed("its messages are out of order");
        last = id;
      }
      yield page.messages;
      if (page.beyond || page.closed?.length) throw s.malformed("it leaves out granted dates");
      if (page.next === undefined) return;
      if (page.next <= Math.max(from, last)) throw s.malformed("the next page does not advance");
      from = page.next;
    }
  }

  #list<T>(name: string, item: s.Shape<T>) {
    const { id } = this.#chat;
    const call = { path: pathOf(id, `/${name}`), query: { limit: PAGE_ITEMS }, access: read(id) };
    return this.#source.pages(call, name, item);
  }

  #withKeys(rest: string) {
    const { id } = this.#chat;
    return { path: pathOf(id, rest), access: read(id, ALL_DATES) };
  }

  /** The position changes with each message, edit, deletion and change of members. */
  #version(file: string): string | undefined {
    const [row, { messages, deleted }] = [this.#row, this.#chat];
    const state = row && [row.position, row.profile_revision, row.first, messages, deleted];
    return state && [this.#chat.id, file, this.#restoredMs, ...state].join(" ");
  }
}
