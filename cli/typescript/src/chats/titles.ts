// Adds titles and previews to rows. Both are cached in memory only, and only for one revision.

import type { InboxEntry, Person } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { abortable, hasKind, remember } from "../core/tasks.ts";
import { clean, shortId } from "../core/text.ts";
import type { Context } from "./context.ts";
import { type Stored, messageOf, readStored } from "./messages.ts";
import { type Row, stateOf } from "./rows.ts";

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
  readonly #cx: Context;
  readonly #person: (account: string) => Promise<Person>;
  readonly #titles = new Cache<string>(16_384);
  readonly #previews = new Cache<Stored | undefined>(128);

  constructor(cx: Context, person: (account: string) => Promise<Person>) {
    this.#cx = cx;
    this.#person = person;
  }

  async entry(row: Row, previews = false, signal?: AbortSignal): Promise<InboxEntry> {
    const [cx, { chat }] = [this.#cx, row];
    const { restoredMs } = cx.inbox;
    let error: QuorateError | undefined;
    const note = (cause: unknown): undefined => {
      if (!(cause instanceof QuorateError) || hasKind(cause, "signed_out")) throw cause;
      error ??= cause;
    };
    const readTitle = async () => {
      const name = (await readStored(cx, chat, 0, row.profile_epoch))?.content.name;
      return typeof name === "string" ? clean(name) : "";
    };
    // Either person can set a dialogue's profile, so it must not name the partner.
    const title = row.partner
      ? this.#person(row.partner).then(({ label }) => label)
      : this.#titles
          .get(chat, `${restoredMs} ${row.profile_revision} ${row.profile_epoch}`, readTitle)
          .catch(note);
    const readLast = () => readStored(cx, chat, row.last, row.last_epoch);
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
