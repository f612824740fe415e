import {
  type Deployment,
  type Identity,
  type Signer,
  connectHomes,
} from "./accounts/deployment.ts";
import { manageAccount } from "./accounts/manage.ts";
import { Names } from "./accounts/names.ts";
import { keepRenewed } from "./accounts/renewal.ts";
import type { Session } from "./api/accounts.ts";
import { QuorateError } from "./api/errors.ts";
import { Blocks } from "./chats/blocks.ts";
import { followAll } from "./chats/changes.ts";
import { chatOf } from "./chats/chat.ts";
import { makeContext } from "./chats/context.ts";
import { Tracker } from "./chats/deletions.ts";
import { changesOf } from "./chats/device-changes.ts";
import { findDialogue } from "./chats/dialogues.ts";
import { keyHolders } from "./chats/holders.ts";
import { Homes } from "./chats/homes.ts";
import { changeChat, createChat, join } from "./chats/members.ts";
import { stateOf } from "./chats/rows.ts";
import { search } from "./chats/search.ts";
import { Settings } from "./chats/settings.ts";
import { Titles } from "./chats/titles.ts";
import { keepFinishing } from "./chats/unfinished.ts";
import * as s from "./core/shape.ts";
import { deviceId } from "./core/statement.ts";
import { mapLimited } from "./core/tasks.ts";

const ADD_MANY_MAX = 128;

export function openSession(
  d: Deployment,
  identity: Identity & Signer & { home: string },
): Session {
  const signer = { account: identity.account, key: identity.key };
  const { trust, store } = d;
  const closing = new AbortController();
  const connections = connectHomes(d, signer, identity.home, keepRenewed(d, identity));
  const common = { trust, store, ...signer, closed: closing.signal };
  const homes = new Homes(
    connections.map((connection) => makeContext({ ...common, ...connection })),
    identity.home,
  );
  for (const cx of homes.all) keepFinishing(cx);
  const account = manageAccount(d, signer, identity.home, connections);
  const blocks = new Blocks(homes);
  const settings = new Settings(homes);
  const names = new Names(d, signer, (id) => settings.contactName(id));
  const titles = new Titles((id) => names.person(id));
  const chat = (id: string) =>
    chatOf({ homes, settings, titles, resolve: (who) => names.resolve(who) }, id);
  const close = () => closing.abort(new QuorateError("invalid", "closed", "the session is closed"));

  return {
    account: signer.account,
    device: deviceId(signer.key.publicKey),
    home: identity.home,
    ...account.methods,
    changesOf: (devices, { signal } = {}) => changesOf(homes.all, devices, signal),

    async inbox({ limit = 50, offset = 0, requests, previews, home, signal } = {}) {
      const end = s.givenCount(offset, "offset") + s.givenCount(limit, "limit");
      blocks.copy();
      const all = await homes.rows({ home, signal });
      const rows = all.rows.filter(
        (row) => requests === undefined || requests === (row.mark === undefined),
      );
      const page = await titles.page(homes, rows.slice(offset, end), previews, signal);
      const missingHomes = [...all.missingHomes, ...page.missingHomes];
      return Object.assign(page.entries, { missingHomes });
    },
    async chats(options) {
      blocks.copy();
      const { rows, missingHomes } = await homes.rows(options);
      return Object.assign(rows.map(stateOf), { missingHomes });
    },
    chat,
    async dialogue(who, { acceptChange, evenIfMissing, home = identity.home } = {}) {
      const partner = await names.resolve(who, acceptChange);
      const find = () => findDialogue(homes, partner, home, evenIfMissing);
      return chat(await store.lock(`${signer.account}/dialogue`, find));
    },
    async createGroup(name, { members = [], kind = "group", home = identity.home } = {}) {
      const cx = homes.named(home);
      const accounts = [...new Set(await mapLimited(members, 4, (who) => names.resolve(who)))];
      const id = await createChat(cx, kind, { name });
      await homes.noteUsed(homes.note(id, cx));
      while (accounts.length > 0) {
        await changeChat(cx, id, {
          add_many: { accounts: accounts.splice(0, ADD_MANY_MAX), from_epoch: 0, history: false },
        });
      }
      return chat(id);
    },
    join: async (link) => chat(await join(homes, link)),
    search: (words, options = {}) => search(homes, words, options),
    searchTitles: (words, { signal } = {}) => titles.search(homes, words, signal),
    changes(options = {}) {
      blocks.copy();
      return followAll(homes.all, options, account.noticesUpTo);
    },
    deletion: async (statement) =>
      new Tracker(homes.named(JSON.parse(statement).home), statement).follow({}),
    keyHolders() {
      const answering = homes.all.find((cx) => !cx.inbox.outage) ?? homes.all[0];
      return keyHolders(answering, undefined, identity.home);
    },
    // Few sessions export, so a bundler may load that code later.
    estimateExport: async ({ signal } = {}) =>
      (await import("./export/estimate.ts")).estimateExport(homes, signal),
    async export(sink, options = {}) {
      const { exportAccount } = await import("./export/export.ts");
      return exportAccount({ homes, settings, names, readAccount: account.read }, sink, options);
    },

    drafts: () => settings.drafts(),
    async contacts({ verified } = {}) {
      const devices = verified ? (await account.read(undefined)).devices : undefined;
      return settings.contacts(
        devices?.flatMap(({ id, mayVeto, revokedAt }) => (mayVeto && !revokedAt.length ? id : [])),
      );
    },
    saveContact: (contact) => settings.saveContact(contact.account, contact),
    deleteContact: (id) => settings.saveContact(id, undefined),
    find: async (username, { acceptChange } = {}) =>
      names.person(await names.find(username, acceptChange)),
    person: (id) => names.person(id),
    async setProfile(change) {
      await names.setOwn(change);
      return names.person(signer.account);
    },
    blocked: () => blocks.list(),
    setBlocked: async (id, blocked) => blocks.set(s.givenId(id, "an account"), blocked),

    deviceNames: () => settings.deviceNames(),
    nameDevice: (name = d.platform.label) => settings.nameDevice(name),

    async closeAccount(options = {}) {
      const outcome = await account.close(options);
      close();
      return outcome;
    },
    async signOut() {
      await account.signOut();
      close();
    },
    close,
  };
}
