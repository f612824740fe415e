// Drafts, contacts and devices' names: messages in the account's settings chats (`docs/grants.md`).
//
// No message there is edited. A device appends the new value, and then deletes the values that it
// has read, so it never destroys what another device wrote meanwhile.

import type { Contact } from "../api/accounts.ts";
import type { Content } from "../api/chats.ts";
import { newKey } from "../core/bytes.ts";
import { plainText } from "../core/content.ts";
import * as s from "../core/shape.ts";
import { signName, signerOfName } from "../core/signed-names.ts";
import { Queues, ignoring } from "../core/tasks.ts";
import { clean } from "../core/text.ts";
import type { Context } from "./context.ts";
import { deleteTarget } from "./deletions.ts";
import type { Homes } from "./homes.ts";
import { createChat } from "./members.ts";
import { append, readPage, textFields } from "./messages.ts";

/** Bounds what a hostile home can make this device read and keep. */
const PAGES_MAX = 256;
const CHARS_MAX = 32 << 20;

const contactShape = s.object({ account: s.id, name: s.text(), phone: s.optional(s.text()) });
const deviceShape = s.object({ id: s.id, name: s.text() });
const draftShape = s.object({ chat: s.id, content: s.record });

interface Entry {
  chat: string;
  id: number;
  savedMs: number;
  contact: Contact | undefined;
  /** The contact as it is stored, with its signature. */
  stored: unknown;
  draft: { chat: string; content: Content; text: string } | undefined;
  /** A name that this device has signed for itself. */
  device: { id: string; name: string } | undefined;
}

/** Apps may keep other settings in these chats, so anything else is skipped. */
function ifValid<T>(shape: s.Shape<T>, value: unknown): T | undefined {
  try {
    return value === undefined ? undefined : shape(value, "setting");
  } catch {
    return undefined;
  }
}

export class Settings {
  readonly #homes: Homes;
  readonly #queue = new Queues();
  #cached: { version: string; entries: Promise<Entry[]> } | undefined;
  #lastRead: Entry[] = [];

  constructor(homes: Homes) {
    this.#homes = homes;
  }

  get #cx(): Context {
    return this.#homes.own;
  }

  /** With `devices`, it leaves out the contacts that none of them signed. */
  async contacts(devices?: readonly string[]): Promise<Contact[]> {
    const all: Contact[] = [];
    for (const { contact, stored } of await this.#current()) {
      if (!contact) continue;
      const by = devices && (await signerOfName(this.#cx, `account ${contact.account}`, stored));
      if (!devices || (by && devices.includes(by))) all.push(contact);
    }
    const newest = [...new Map(all.map((contact) => [contact.account, contact])).values()];
    return newest.sort((a, b) => a.name.localeCompare(b.name));
  }

  /**
   * It runs for each name on a screen, so it uses the rows that the device has.
   *
   * Names appear in the chats of all homes. If the own one is down, the last known contacts serve.
   */
  async contactName(account: string): Promise<string | undefined> {
    const own = this.#cx;
    const read = async (cx: Context) =>
      cx === own && (cx.inbox.rows.size > 0 ? this.#entries() : this.#current());
    const { answers } = await this.#homes.ask(this.#homes.all, read);
    const entries = answers[0]?.value || this.#lastRead;
    return entries.findLast(({ contact }) => contact?.account === account)?.contact?.name;
  }

  async drafts(): Promise<Map<string, string>> {
    const all = await this.#queue.run("", () => this.#current());
    return new Map(all.flatMap(({ draft }) => (draft ? [[draft.chat, draft.text]] : [])));
  }

  /** Returns the same key as `Settings::send_draft` in Rust. */
  async draftKey(chat: string, text: string): Promise<string | undefined> {
    const all = await this.#queue.run("", () => this.#current());
    const saved = all.findLast(({ draft }) => draft?.chat === chat);
    if (saved?.draft?.text !== text) return undefined;
    // For a key with this prefix, the home treats all devices of the account as one.
    return `quorate:draft-${saved.savedMs}-${saved.id}-${saved.chat.slice(0, 8)}`;
  }

  /** Returns all drafts as an export has them, the oldest first. */
  async storedDrafts() {
    const all = await this.#queue.run("", () => this.#current());
    return all.flatMap(({ draft, savedMs }) =>
      draft ? { chat: draft.chat, content: draft.content, saved_ms: savedMs } : [],
    );
  }

  saveDraft(chat: string, text: string): Promise<void> {
    const value = text
      ? { draft: { chat, content: { type: "message", ...textFields(text) } } }
      : undefined;
    return this.#replace(
      value,
      ({ draft }) => draft?.chat === chat,
      ({ draft }) => draft?.text === text,
    );
  }

  /** Saves a contact, or deletes it. */
  async saveContact(account: string, contact: Contact | undefined): Promise<void> {
    s.givenId(account, "an account");
    const name = clean(contact?.name ?? "");
    if (contact && !name) throw s.invalid("a contact needs a name");
    const fields = contact && { account, name, phone: contact.phone ?? null };
    const value = fields && { contact: await signName(this.#cx, `account ${account}`, fields) };
    await this.#replace(value, (entry) => entry.contact?.account === account);
    await this.#cx.inbox.current();
  }

  async deviceNames(): Promise<Map<string, string>> {
    const all = await this.#queue.run("", () => this.#current());
    return new Map(all.flatMap(({ device }) => (device ? [[device.id, clean(device.name)]] : [])));
  }

  async nameDevice(given: string): Promise<void> {
    const [id, name] = [this.#cx.device, clean(given)];
    if (!name) throw s.invalid("a device needs a name");
    const value = { device: await signName(this.#cx, `device ${id}`, { id, name }) };
    await this.#replace(value, ({ device }) => device?.id === id);
  }

  #replace(
    value: Content | undefined,
    isOld: (entry: Entry) => boolean,
    isSame = (_: Entry) => false,
  ) {
    const cx = this.#cx;
    return this.#queue.run("", async () => {
      const old = (await this.#current()).filter(isOld);
      // Each deletion makes custodians replace a key.
      if (old.length === 1 && old.every(isSame)) return;
      if (value) {
        const chat = this.#rows()[0]?.chat ?? (await createChat(cx, "settings", {}));
        await append(cx, chat, [{ idempotency_key: newKey(), content: value }]);
      }
      // The oldest first, so that a failure cannot bring a former value back.
      for (const { chat, id } of old) {
        await deleteTarget(cx, chat, { what: "own", messages: [id], objects: [] }).catch(
          ignoring("not_found"),
        );
      }
    });
  }

  /** Devices that race can each create a settings chat. The lowest id gets new values. */
  #rows() {
    const rows = [...this.#cx.inbox.rows.values()].filter(
      (row) => row.kind === "settings" && !row.needsUpdate,
    );
    return rows.sort((a, b) => (a.chat < b.chat ? -1 : 1));
  }

  async #current(): Promise<Entry[]> {
    await this.#cx.inbox.current();
    return this.#entries();
  }

  /** Returns all values, the oldest first. */
  #entries(): Promise<Entry[]> {
    const rows = this.#rows();
    const version = this.#cx.inbox.restoredMs + rows.map((row) => row.chat + row.position).join();
    if (this.#cached?.version === version) return this.#cached.entries;
    const entries = this.#read(rows.filter((row) => row.last > 0).map((row) => row.chat));
    this.#cached = { version, entries };
    entries.then(
      (read) => (this.#lastRead = read),
      () => (this.#cached = undefined),
    );
    return entries;
  }

  async #read(chats: string[]): Promise<Entry[]> {
    const entries: Entry[] = [];
    let [pages, chars] = [0, 0];
    for (const chat of chats) {
      for (let from: number | undefined = 1; from !== undefined;) {
        const page = await readPage(this.#cx, chat, { from, limit: 256 });
        chars += JSON.stringify(page).length;
        if (++pages > PAGES_MAX || chars > CHARS_MAX) throw s.malformed("the settings do not end");
        for (const { id, sent_ms, content } of page.messages) {
          const contact = ifValid(contactShape, content.contact);
          const draft = ifValid(draftShape, content.draft);
          const device = ifValid(deviceShape, content.device);
          // Otherwise a thief could pass the owner's device off as the stolen one.
          const by =
            device && (await signerOfName(this.#cx, `device ${device.id}`, content.device));
          entries.push({
            chat,
            id,
            savedMs: sent_ms,
            contact: contact && { ...contact, name: clean(contact.name) },
            stored: content.contact,
            device: by === device?.id ? device : undefined,
            draft: draft && { ...draft, text: plainText(draft.content.text) },
          });
        }
        from = page.next;
      }
    }
    return entries.sort((a, b) => a.savedMs - b.savedMs);
  }
}
