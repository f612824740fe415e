// Reads a chat, and writes its `result.json` as a stream.

import { QuorateError } from "../api/errors.ts";
import { utf8 } from "../core/bytes.ts";
import { importedOf } from "../core/content.ts";
import { trustedFields } from "../core/profile.ts";
import { parseExactly } from "../core/json.ts";
import * as s from "../core/shape.ts";
import { hasCode, hasKind } from "../core/tasks.ts";
import { Numbering, keepsId } from "./numbering.ts";
import {
  FILES,
  Joiner,
  type Stored,
  attributed,
  jsonOf,
  linkFiles,
  withOriginal,
} from "./telegram.ts";

type Fields = Record<string, unknown>;

/** How to read a chat, and where to note what is missing. */
export interface ChatReader {
  /** The account that exports. */
  account: string;
  /** The kind in the chat's genesis. */
  kind: string;
  /** The id of the chat's last record. */
  last: number;
  record(id: number): Promise<Stored>;
  pages(from: number): AsyncIterable<Stored[]>;
  /** Returns the path of each file by the id of its object. */
  paths(): Promise<Map<unknown, string>>;
  skip(item: string, code: string): void;
}

export class ResultFile {
  readonly #chat: ChatReader;
  #paths: Promise<Map<unknown, string> | undefined> | undefined;

  constructor(chat: ChatReader) {
    this.#chat = chat;
  }

  /** The first part has the first page. After a failure, the parts are still valid JSON. */
  async *parts(): AsyncGenerator<Uint8Array> {
    const stored = await this.#unlessRefused(this.#chat.record(0), "profile");
    const profile = stored ? trustedFields(stored, this.#chat.account) : {};
    delete profile["quorate:signature"];
    const { "quorate:chat": mark, [FILES]: ids, ...inline } = profile;
    // Only the genesis shows that no other account has written into the chat.
    const archive = this.#chat.kind === "archive" ? profile["quorate:archive"] : undefined;
    const overflow = await this.#overflow(archive ?? mark);
    const fields = overflow?.fields ?? (archive === undefined ? inline : {});
    await this.#link(fields, ids);
    if (archive !== undefined) {
      // Each of its chats has a folder of its own.
      for (const section of Object.values(fields).filter(s.isRecord))
        if (s.isRecord(section.list) && "quorate:chats" in section.list) section.list = [];
      return yield utf8(`${jsonOf(fields)}\n`);
    }
    delete fields.messages;
    const [others, end] = [jsonOf(fields).slice(1, -1).trimEnd(), utf8("\n ]\n}\n")];
    let [start, comma] = [`{${others}${others && ","}\n "messages": [`, ""];
    try {
      for await (const page of this.#messages((overflow?.records ?? 0) + 1, mark !== undefined)) {
        const items = page.map((json, at) => `${at > 0 ? "," : comma}\n  ${json}`);
        yield utf8(start + items.join(""));
        [start, comma] = ["", items.length > 0 ? "," : comma];
      }
    } catch (error) {
      if (!start) yield end;
      throw error;
    }
    yield utf8(start);
    yield end;
  }

  /** Reads the fields that an import has put into the first records. */
  async #overflow(mark: unknown): Promise<{ fields: Fields; records: number } | undefined> {
    const records = s.isRecord(mark) && mark.profile_records;
    if (!s.isCount(records)) return undefined;
    const joiner = new Joiner(this.#chat.account, () => {});
    for (let id = 1; id <= Math.min(records, this.#chat.last); id++) {
      const stored = await this.#unlessRefused(this.#chat.record(id));
      if (stored?.account !== this.#chat.account) break;
      const fields = joiner.push(stored);
      if (id === records && s.isRecord(fields)) return { fields, records };
      if (!joiner.isOpen) break;
    }
    return void this.#chat.skip("records of the profile", "corrupt");
  }

  /** Yields the JSON of each page's messages. */
  async *#messages(from: number, isImported: boolean): AsyncGenerator<string[]> {
    const skip = (id: number) => this.#chat.skip(`message ${id}`, "corrupt");
    const joiner = new Joiner(this.#chat.account, skip);
    const read = (id: number) => this.#unlessRefused(this.#chat.record(id));
    const numbering = new Numbering(this.#chat.account, isImported, read);
    for await (const page of this.#chat.pages(from)) {
      const all: string[] = [];
      for (const stored of page) {
        const joined = joiner.push(stored);
        if (joined === undefined) continue;
        let content: unknown;
        try {
          content = parseExactly(JSON.stringify(joined), s.anything, "message");
        } catch {
          // The home cannot limit the nesting in the parts of a long message.
          skip(stored.id);
          continue;
        }
        await this.#link(joined, stored.content[FILES]);
        const isOwnImport = isImported && stored.account === this.#chat.account;
        const isKept = isOwnImport && s.isRecord(joined) && "id" in joined;
        const message = isKept ? joined : attributed(joined, stored);
        if (!isKept || !keepsId(message.id)) {
          const claimed = s.isRecord(joined) ? importedOf(joined, 0)?.id : undefined;
          await numbering.apply(message, stored, claimed);
        }
        try {
          all.push(jsonOf(withOriginal(message, content), 2));
        } catch {
          skip(stored.id);
        }
      }
      yield all;
    }
    if (joiner.isOpen) this.#chat.skip("end of a long message", "corrupt");
  }

  async #link(message: unknown, ids: unknown): Promise<void> {
    if (!s.isRecord(ids)) return;
    this.#paths ??= this.#unlessRefused(this.#chat.paths(), "names of the files");
    linkFiles(message, ids, (await this.#paths) ?? new Map());
  }

  /** Goes on without what the home refuses, and lists it if it has a name. */
  #unlessRefused<T>(work: Promise<T>, item?: string): Promise<T | undefined> {
    return work.catch((error: unknown) => {
      const isOutage = hasKind(error, "offline", "quorum") && !hasCode(error, "corrupt");
      if (!(error instanceof QuorateError) || isOutage || hasKind(error, "signed_out")) throw error;
      return void (item && this.#chat.skip(item, error.code));
    });
  }
}
