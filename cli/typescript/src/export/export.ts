// Writes the chats of all homes into one ZIP archive, which lists what it lacks.

import type { Device, ExportOptions, ExportResult } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { utf8 } from "../core/bytes.ts";
import { hasCode, hasKind, sleep } from "../core/tasks.ts";
import { ZipWriter } from "./zip.ts";
import type { Context } from "../chats/context.ts";
import { type FileRef, attachmentsOf, download, objectsOf } from "../chats/files.ts";
import type { Homes } from "../chats/homes.ts";
import { readPage } from "../chats/messages.ts";
import { type Row, stateOf } from "../chats/rows.ts";
import type { Settings } from "../chats/settings.ts";
import type { Titles } from "../chats/titles.ts";

/** Chats whose title and first page are read while an earlier one is written. */
const CHATS_AHEAD = 8;
const PAGE_MESSAGES = 256;
/** Waits for the release budget in one call, after which the item is skipped. */
const WAITS_MAX = 12;
const WAIT_MS_MAX = 5 * 60_000;

export interface ExportParts {
  homes: Homes;
  settings: Settings;
  titles: Titles;
  /** Returns the devices, and the homes that custodians serve. */
  readAccount(signal: AbortSignal | undefined): Promise<{ devices: Device[]; homes: string[] }>;
}

const json = (value: unknown) => [utf8(`${JSON.stringify(value, null, 2)}\n`)];
/** Senders choose the names, and the archive is unpacked on any system. */
const safeName = (name: string) =>
  name
    .replace(/[^\p{L}\p{N}._ -]/gu, "_")
    .slice(-48)
    .replace(/^[\udc00-\udfff]|[. ]+$/g, "");

export async function exportAccount(
  parts: ExportParts,
  sink: WritableStream<Uint8Array>,
  options: ExportOptions,
): Promise<ExportResult> {
  const writer = sink.getWriter();
  const stop = new AbortController();
  const signal = AbortSignal.any([stop.signal, ...(options.signal ? [options.signal] : [])]);
  try {
    const zip = new ZipWriter((bytes) => writer.write(bytes));
    const result = await new Export(parts, zip, signal, options.onProgress).run();
    await writer.close();
    return result;
  } catch (error) {
    await writer.abort(error).catch(() => {});
    throw error;
  } finally {
    stop.abort();
  }
}

class Export {
  readonly #parts: ExportParts;
  readonly #zip: ZipWriter;
  readonly #signal: AbortSignal;
  readonly #onProgress: ExportOptions["onProgress"];
  readonly #missing = new Map<string, QuorateError>();
  readonly #skipped: ExportResult["skipped"] = [];
  readonly #progress = { chatsDone: 0, chats: 0 };

  constructor(
    parts: ExportParts,
    zip: ZipWriter,
    signal: AbortSignal,
    onProgress: ExportOptions["onProgress"],
  ) {
    this.#parts = parts;
    this.#zip = zip;
    this.#signal = signal;
    this.#onProgress = onProgress;
  }

  async run(): Promise<ExportResult> {
    const { homes } = this.#parts;
    const listed = await homes.allRows(this.#signal);
    for (const { home, error } of listed.missingHomes) this.#missing.set(home, error);
    for (const { name } of homes.all.filter((cx) => cx.inbox.hasMore)) {
      const item = "the chats that do not fit into the inbox";
      this.#skipped.push({ home: name, item, code: "inbox_full" });
    }
    await this.#writeAccount();

    // A subscriber is no member, and the messages of a public channel are not the account's data.
    const rows = listed.rows.filter((row) => row.role !== "subscriber");
    this.#progress.chats = rows.length;
    const ahead = rows.slice(0, CHATS_AHEAD).map((row) => this.#begin(row));
    let chats = 0;
    for (const [at, row] of rows.entries()) {
      this.#report();
      const [begun, next] = [ahead.shift()!, rows[at + CHATS_AHEAD]];
      if (next) ahead.push(this.#begin(next));
      await this.#attempt(row.home, `chat ${row.chat}`, async () => {
        await this.#writeChat(row, await begun);
        chats++;
      });
      this.#progress.chatsDone++;
    }
    this.#report();

    const missingHomes = [...this.#missing].map(([home, error]) => ({ home, error }));
    const skipped = this.#skipped;
    const complete = missingHomes.length === 0 && skipped.length === 0;
    const summary = {
      account: homes.all[0].account,
      madeMs: Date.now(),
      complete,
      chats,
      missingHomes: missingHomes.map(({ home, error }) => ({ home, reason: error.message })),
      skipped,
    };
    await this.#zip.add("export.json", json(summary));
    await this.#zip.finish();
    return { complete, chats, missingHomes, skipped };
  }

  async #writeAccount(): Promise<void> {
    const { homes, settings, readAccount } = this.#parts;
    await this.#attempt(undefined, "devices", async () => {
      const account = await readAccount(this.#signal);
      await this.#zip.add("devices.json", json(account.devices));
      // An old trust file must not make an export look complete.
      for (const home of account.homes) {
        try {
          homes.named(home);
        } catch (error) {
          this.#missing.set(home, error as QuorateError);
        }
      }
    });
    await this.#attempt(homes.ownName, "contacts and drafts", async () => {
      const contacts = await this.#patiently(() => settings.contacts());
      await this.#zip.add("contacts.json", json(contacts));
      await this.#zip.add("drafts.json", json(Object.fromEntries(await settings.drafts())));
    });
  }

  #begin(row: Row) {
    const read = async () => {
      const missing = this.#missing.get(row.home);
      if (missing) throw missing;
      const cx = await this.#parts.homes.of(row.chat, this.#signal);
      const page = row.last > 0 ? await this.#page(cx, row.chat, row.first || 1) : undefined;
      const { title, error } = await this.#parts.titles.entry(cx, row, false, this.#signal);
      return { cx, page, title, titleError: error };
    };
    const begun = read();
    begun.catch(() => {});
    return begun;
  }

  async #writeChat(row: Row, { cx, page, title, titleError }: Begun): Promise<void> {
    const { chat, home } = row;
    const folder = `chats/${chat}`;
    if (titleError)
      this.#skipped.push({ home, item: `title of chat ${chat}`, code: titleError.code });
    await this.#zip.add(`${folder}/chat.json`, json({ ...stateOf(row), title }));
    const files = new Map<string, FileRef & { name: string }>();
    const nextPage = (from: number) => this.#page(cx, chat, from);
    async function* lines() {
      for (
        ;
        page;
        page = page.next && page.next <= row.last ? await nextPage(page.next) : undefined
      ) {
        for (const { epoch, content } of page.messages) {
          const named = attachmentsOf(cx, chat, epoch, content);
          for (const [field, id] of objectsOf(content)) {
            const name = named.find((file) => file.id === id)?.name ?? field;
            files.set(id, { chat, id, epoch, name });
          }
        }
        yield utf8(page.messages.map((message) => `${JSON.stringify(message)}\n`).join(""));
      }
    }
    await this.#zip.add(`${folder}/messages.jsonl`, lines());
    for (const file of files.values()) {
      await this.#attempt(home, `file ${file.id} of chat ${chat}`, () => this.#writeFile(cx, file));
    }
  }

  async #writeFile(cx: Context, file: FileRef & { name: string }): Promise<void> {
    const open = async () => {
      const rest = download(cx, file, 0, Infinity, this.#signal);
      return { rest, first: (await rest.next()).value };
    };
    const opened = await this.#patiently(open).catch((error: unknown) => {
      // A message can name a file that was deleted.
      if (!hasCode(error, "not_found")) throw error;
    });
    if (!opened) return;
    const { first, rest } = opened;
    async function* all() {
      if (first) yield first;
      yield* rest;
    }
    await this.#zip.add(`chats/${file.chat}/files/${file.id}-${safeName(file.name)}`, all());
    this.#report();
  }

  #page(cx: Context, chat: string, from: number) {
    return this.#patiently(() => readPage(cx, chat, { from, limit: PAGE_MESSAGES }, this.#signal));
  }

  /** Waits while the account's release budget is exhausted. */
  async #patiently<T>(work: () => Promise<T>): Promise<T> {
    for (let waits = 0; ; waits++) {
      try {
        return await work();
      } catch (error) {
        if (!hasKind(error, "limit") || waits >= WAITS_MAX) throw error;
        const askedMs = (error as QuorateError).retryMs ?? 0;
        const waitMs = Math.min(Math.max(askedMs, 250 * 2 ** waits), WAIT_MS_MAX);
        this.#report(Date.now() + waitMs);
        await sleep(waitMs, this.#signal);
      }
    }
  }

  /** Lists an item as skipped if it fails. A home that has stopped answering is not asked again. */
  async #attempt(home: string | undefined, item: string, work: () => Promise<void>) {
    try {
      const missing = home && this.#missing.get(home);
      if (missing) throw missing;
      await work();
    } catch (error) {
      this.#signal.throwIfAborted();
      if (!(error instanceof QuorateError) || hasKind(error, "signed_out")) throw error;
      if (hasCode(error, "closed")) throw error;
      if (home && hasKind(error, "offline")) this.#missing.set(home, error);
      this.#skipped.push({ home, item, code: error.code });
    }
  }

  #report(waitsUntilMs?: number): void {
    this.#onProgress?.({ ...this.#progress, bytes: this.#zip.length, waitsUntilMs });
  }
}

/** What is read of a chat before its turn. */
interface Begun {
  cx: Context;
  page: Awaited<ReturnType<typeof readPage>> | undefined;
  title: string;
  titleError: QuorateError | undefined;
}
