// The items that an export has of one chat.

import type { Person } from "../api/chats.ts";
import { pathOf, read } from "../chats/context.ts";
import { type FileRef, openObject, readRange } from "../chats/files.ts";
import type { Row } from "../chats/rows.ts";
import { ALL_DATES } from "../core/dates.ts";
import * as s from "../core/shape.ts";
import { hasCode, ignoring } from "../core/tasks.ts";
import { clean } from "../core/text.ts";
import type { ArchiveFile } from "./archive.ts";
import { type ListedChat, PAGE_ITEMS, type Source, linesOf } from "./source.ts";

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

const membersShape = s.object({
  members: s.list(s.object({ account: s.id, role: s.text(32), from_epoch: s.optional(s.count) })),
});
const pageShape = s.object({
  messages: s.list(s.record, PAGE_ITEMS),
  next: s.optional(s.count),
  closed: s.optional(s.list(s.anything)),
  beyond: s.anything,
});
const objectShape = s.object({ id: s.hexOf(16), epoch: s.count });
/** The account cannot read these in the app either. */
const ignoringUnreadable = ignoring("not_found", "epoch_before_membership");

/** Senders choose the names, and the archive is unpacked on any system. */
const safeName = (name: string) =>
  name
    .replace(/[^\p{L}\p{N}._ -]/gu, "_")
    .slice(-48)
    .replace(/^[\udc00-\udfff]|[. ]+$/g, "");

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
  /** Ids of the messages that the home cannot decrypt. */
  readonly damaged: number[] = [];

  constructor(source: Source, chat: ListedChat, row: Row | undefined) {
    this.#source = source;
    this.#chat = chat;
    this.#row = row;
    this.#restoredMs = source.cx.inbox.restoredMs;
  }

  about(person: (account: string) => Promise<Person>): Item {
    const [source, { id, kind, partner, created_ms, ttl_s }] = [this.#source, this.#chat];
    const { account, name: home } = source.cx;
    const open = async () => {
      // Members are listed in order of id, so this account follows its predecessor.
      const after = (BigInt(`0x${account}`) - 1n).toString(16).padStart(64, "0");
      const call = { path: pathOf(id, "/members"), query: { after, limit: 1 }, access: read(id) };
      const { members } = await source.get(call, membersShape);
      const membership = members.find((member) => member.account === account);
      const profile = await source
        .get(this.#withKeys("/messages/0"), s.record)
        .catch(ignoringUnreadable);
      const name = s.isRecord(profile?.content) && profile.content.name;
      // Either person can set a dialogue's profile, so it must not name the partner.
      const title = partner
        ? (await person(partner)).label
        : clean(typeof name === "string" ? name : "");
      const about = {
        id,
        title,
        kind,
        home,
        partner,
        public: this.#chat.public,
        created_ms,
        ttl_s,
      };
      return {
        path: `chats/${id}/chat.json`,
        parts: [linesOf([{ ...about, membership, profile }])],
      };
    };
    const version = this.#version("chat", this.#row?.profile_revision, ttl_s);
    return { what: `profile of chat ${id}`, version, open };
  }

  messages(): Item {
    const { id, messages, deleted } = this.#chat;
    return {
      what: `chat ${id}`,
      version: this.#version("messages", this.#row?.first, messages, deleted),
      open: () => linesFile(`chats/${id}/messages.jsonl`, this.#messagePages()),
    };
  }

  deletions(): Item {
    const { id } = this.#chat;
    const open = () => linesFile(`chats/${id}/deletions.jsonl`, this.#list("deletions", s.record));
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
      const path = `chats/${file.chat}/files/${file.id}-${safeName(found.name ?? "file")}`;
      return { path, parts: await begun(ranges(found.length)) };
    };
    return {
      what: `file ${file.id} of chat ${file.chat}`,
      version: `${file.chat} ${file.id}`,
      open,
    };
  }

  /** Ends at the message that was the last when the home listed the chat. */
  async *#messagePages() {
    const call = this.#withKeys("/messages");
    // One damaged message fails its whole page, so the ids below this are read one by one.
    let singlyBelow = 0;
    for (let from = this.#row?.first || 1; from <= this.#chat.messages; this.#source.charge()) {
      const limit = from < singlyBelow ? 1 : PAGE_ITEMS;
      const page = await this.#source
        .get({ ...call, query: { from, limit, annotations: "true" } }, pageShape)
        .catch((error: unknown) => {
          if (!hasCode(error, "corrupt")) throw error;
        });
      if (!page) {
        if (limit === 1) this.damaged.push(from++);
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
  #version(file: string, ...more: unknown[]): string | undefined {
    const row = this.#row;
    return row && [row.chat, file, this.#restoredMs, row.position, ...more].join(" ");
  }
}
