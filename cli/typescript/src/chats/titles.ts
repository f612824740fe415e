// Adds titles and previews to rows. Both are cached in memory only, and only for one revision.

import type { InboxEntry, Person } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { updateNeeded } from "../core/payload.ts";
import { abortable, hasKind, ignoring, mapLimited, remember } from "../core/tasks.ts";
import { clean, shortId } from "../core/text.ts";
import type { Context } from "./context.ts";
import type { Homes } from "./homes.ts";
import { type Stored, messageOf, readStored } from "./messages.ts";
import { type Row, stateOf } from "./rows.ts";

const ENTRIES_AT_ONCE = 32;

/** Keeps one version of a value for each chat, and no failure. */
class Cache<T> {
  readonly #entries = new Map<string, { version: string; value: Promise<T> }>();
  readonly #max: number;

  constructor(max: number) {
    this.#max = max;
  }

  get(chat: string, version: string, read: () => Promise<T>): Promise<T> {
    const known = this.#entries.get(chat);
    if (known?.version === version) return known.value;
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
      : this.#titles.get(chat, `${restoredMs} ${row.profile_revision}`, readTitle).catch(note);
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
