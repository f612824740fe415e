import { type Deployment, type Identity, type Signer, homeOf } from "./accounts/deployment.ts";
import { manageAccount } from "./accounts/manage.ts";
import { Names } from "./accounts/names.ts";
import { keepRenewed } from "./accounts/renewal.ts";
import type { Session } from "./api/accounts.ts";
import { QuorateError } from "./api/errors.ts";
import { Feed } from "./chats/changes.ts";
import { chatOf } from "./chats/chat.ts";
import { makeContext } from "./chats/context.ts";
import { keyHolders } from "./chats/holders.ts";
import { changeChat, createChat, join } from "./chats/members.ts";
import { latestFirst, stateOf } from "./chats/rows.ts";
import { search } from "./chats/search.ts";
import { Settings } from "./chats/settings.ts";
import { Titles } from "./chats/titles.ts";
import * as s from "./core/shape.ts";
import { mapLimited } from "./core/tasks.ts";

const ENTRIES_AT_ONCE = 32;
const ADD_MANY_MAX = 128;

export function openSession(d: Deployment, identity: Identity & Signer): Session {
  const signer = { account: identity.account, key: identity.key };
  const { trust, clock, store } = d;
  const closing = new AbortController();
  const home = homeOf(d, signer, keepRenewed(d, identity));
  const cx = makeContext({ trust, clock, store, home, ...signer, closed: closing.signal });
  const account = manageAccount(d, signer, home);
  const settings = new Settings(cx);
  const names = new Names(d, signer, (id) => settings.contactName(id));
  const titles = new Titles(cx, (id) => names.person(id));
  const chat = (id: string) =>
    chatOf({ cx, settings, titles, resolve: (who) => names.resolve(who) }, id);
  const close = () => closing.abort(new QuorateError("invalid", "closed", "the session is closed"));

  return {
    account: cx.account,
    device: cx.device,
    ...account.methods,

    async inbox({ limit = 50, offset = 0, requests, previews, signal } = {}) {
      const end = s.givenCount(offset, "offset") + s.givenCount(limit, "limit");
      const all = latestFirst(await cx.inbox.current(signal));
      const rows = all.filter(
        (row) => requests === undefined || requests === (row.mark === undefined),
      );
      return mapLimited(rows.slice(offset, end), ENTRIES_AT_ONCE, (row) =>
        titles.entry(row, previews, signal),
      );
    },
    chats: async ({ signal } = {}) => latestFirst(await cx.inbox.current(signal)).map(stateOf),
    chat,
    async dialogue(who, { acceptChange } = {}) {
      const partner = await names.resolve(who, acceptChange);
      return store.lock(`${cx.account}/dialogue`, async () => {
        const rows = latestFirst(await cx.inbox.current());
        const known = rows.find((row) => row.partner === partner && !row.partner_left);
        return chat(known?.chat ?? (await createChat(cx, { dialogue: { with: partner } }, {})));
      });
    },
    async createGroup(name, { members = [], kind = "group" } = {}) {
      const accounts = [...new Set(await mapLimited(members, 4, (who) => names.resolve(who)))];
      const id = await createChat(cx, kind, { name });
      while (accounts.length > 0) {
        await changeChat(cx, id, {
          add_many: { accounts: accounts.splice(0, ADD_MANY_MAX), from_epoch: 0 },
        });
      }
      return chat(id);
    },
    join: async (link) => chat(await join(cx, link)),
    search: (words, options = {}) => search(cx, words, options),
    changes: (options = {}) => new Feed(cx, options, account.noticesUpTo),
    keyHolders: () => keyHolders(cx),

    drafts: () => settings.drafts(),
    contacts: () => settings.contacts(),
    saveContact: (contact) => settings.saveContact(contact.account, contact),
    deleteContact: (id) => settings.saveContact(id, undefined),
    find: async (username, { acceptChange } = {}) =>
      names.person(await names.find(username, acceptChange)),
    person: (id) => names.person(id),
    async setProfile(change) {
      await names.setOwn(change);
      return names.person(cx.account);
    },
    async setBlocked(id, blocked) {
      const [method, path] = [
        blocked ? "PUT" : "DELETE",
        `/v1/blocks/${s.givenId(id, "an account")}`,
      ];
      await home.call({ method, path, access: { act: "write", chats: [] } }, s.anything);
    },

    async signOut() {
      await account.signOut();
      close();
    },
    close,
  };
}
