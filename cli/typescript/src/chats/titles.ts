// Adds titles and previews to rows. Both are cached in memory only, and only for one revision.

import type { InboxEntry, Person, TitleResult } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { updateNeeded } from "../core/payload.ts";
import { abortable, hasKind, ignoring, mapLimited, remember } from "../core/tasks.ts";
import { clean, shortId } from "../core/text.ts";
import type { Context } from "./context.ts";
import type { Homes } from "./homes.ts";
import { type Stored, messageOf, readStored } from "./messages.ts";
import { type Row, stateOf } from "./rows.ts";

const ENTRIES_AT_ONCE = 32;
/** Most titles that one search reads. Each can cost the release of a key. */
const SEARCH_READS_MAX = 100;

const titleVersion = (cx: Context, row: Row) => `${cx.inbox.restoredMs} ${row.profile_revision}`;

/** Keeps one version of a value for each chat, and no failure. */
class Cache<T> {
  readonly #entries = new Map<string, { version: string; value: Promise<T> }>();
  readonly #max: number;

  constructor(max: number) {
    this.#max = max;
  }

  peek(chat: string, version: string): Promise<T> | undefined {
    const known = this.#entries.get(chat);
    return known?.version === version ? known.value : undefined;
  }

  get(chat: string, version: string, read: () => Promise<T>): Promise<T> {
    const known = this.peek(chat, version);
    if (known) return known;
    const { value } = remember(this.#entries, chat, { version, value: read() }, this.#max);
    value.catch(() => this.#entries.delete(chat));
    return value;
  }
}

export class Titles {
  readonly #person: (account: string) => Promise<Person>;
  readonly #titles = new Cache<string>(16_384);
  readonly #previews = new Cache<Stored | undefined>(128);

  constructor(person: (account: string) => Promise<Person>) {
    this.#person = person;
  }

  /** Returns an entry for each row. Those of a home that stops answering have only its error. */
  async page(homes: Homes, rows: readonly Row[], previews?: boolean, signal?: AbortSignal) {
    const rowsOf = (cx: Context) => rows.filter((row) => row.home === cx.name);
    const { answers, missingHomes } = await homes.ask(
      homes.all.filter((cx) => rowsOf(cx).length > 0),
      (cx) =>
        mapLimited(rowsOf(cx), ENTRIES_AT_ONCE, (row) => this.entry(cx, row, previews, signal)),
      signal,
    );
    const read = new Map(answers.flatMap(({ value }) => value.map((entry) => [entry.id, entry])));
    const entries = rows.map((row): InboxEntry => {
      const error = missingHomes.find(({ home }) => home === row.home)?.error;
      const title = shortId(row.chat);
      return read.get(row.chat) ?? { ...stateOf(row), title, preview: undefined, error };
    });
    return { entries, missingHomes };
  }

  /** Compares the words with titles on the device. Which titles it reads does not depend on them. */
  async search(homes: Homes, words: string, signal?: AbortSignal): Promise<TitleResult> {
    const listed = await homes.rows({ signal });
    // Anybody can add an account to a chat, and choose its title.
    const rows = listed.rows.filter((row) => row.mark !== undefined && row.takedown === undefined);
    const [known, readable]: [Row[], Row[]] = [[], []];
    const isUsed = await Promise.all(homes.all.map((cx) => homes.isUsed(cx)));
    for (const row of rows) {
      const cx = homes.named(row.home);
      if (row.partner || this.#titles.peek(row.chat, titleVersion(cx, row))) known.push(row);
      else if (isUsed[homes.all.indexOf(cx)] && !row.needsUpdate) readable.push(row);
    }
    const searched = [...known, ...readable.splice(0, SEARCH_READS_MAX)];
    const page = await this.page(homes, searched, false, signal);
    const entries = page.entries.filter(({ error }) => !error).sort((a, b) => b.lastMs - a.lastMs);
    const { excerpt, matcher } = await import("../core/words.ts");
    const [hits, matches]: [TitleResult["hits"], (text: string) => boolean] = [[], matcher(words)];
    for (const { id, title, partner } of entries) {
      const username = partner && (await this.#person(partner)).username;
      const text = username && title !== `@${username}` ? `${title} @${username}` : title;
      if (matches(text)) hits.push({ chat: id, title, excerpt: excerpt(text, words) });
    }
    return {
      hits,
      unsearched: rows.length - entries.length,
      more: readable.length > 0,
      missingHomes: [...listed.missingHomes, ...page.missingHomes],
    };
  }

  async entry(cx: Context, row: Row, previews = false, signal?: AbortSignal): Promise<InboxEntry> {
    const { chat } = row;
    if (row.needsUpdate) {
      const error = updateNeeded("this chat");
      return { ...stateOf(row), title: shortId(chat), preview: undefined, error };
    }
    const { restoredMs } = cx.inbox;
    let error: QuorateError | undefined;
    const note = (cause: unknown): undefined => {
      if (!(cause instanceof QuorateError) || hasKind(cause, "signed_out")) throw cause;
      error ??= cause;
    };
    const readTitle = async () => {
      const name = (await readStored(cx, chat, 0))?.content.name;
      return typeof name === "string" ? clean(name) : "";
    };
    // Either person can set a dialogue's profile, so it must not name the partner.
    const title = row.partner
      ? this.#person(row.partner).then(({ label }) => label)
      : this.#titles.get(chat, titleVersion(cx, row), readTitle).catch(note);
    const readLast = () => readStored(cx, chat, row.last).catch(ignoring("grant_date"));
    const last =
      previews && row.last > 0
        ? this.#previews
            .get(chat, `${restoredMs} ${row.position} ${row.last}`, readLast)
            .catch(note)
        : undefined;
    const [name, stored] = await abortable(Promise.all([title, last]), signal);
    const preview = stored && messageOf(cx, chat, stored);
    return { ...stateOf(row), title: name || shortId(chat), preview, error };
  }
}
