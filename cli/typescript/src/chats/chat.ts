import type {
  Chat,
  Content,
  HistoryOptions,
  HistoryPage,
  Message,
  NewMessage,
  SendOptions,
} from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { newKey } from "../core/bytes.ts";
import { exactJson } from "../core/json.ts";
import { trustedFields } from "../core/profile.ts";
import * as s from "../core/shape.ts";
import { signName } from "../core/signed-names.ts";
import { hasCode } from "../core/tasks.ts";
import { type Context, pathOf, read } from "./context.ts";
import {
  cancelDeletion,
  clear,
  deleteChat,
  hideOwn,
  keepsRemoved,
  pendingDeletions,
  retryDeletions,
  setKeepsRemoved,
} from "./deletions.ts";
import { continuedIn } from "./dialogues.ts";
import { abandon, untilFilesArrive, upload } from "./files.ts";
import { isHidden } from "./genesis.ts";
import { keyHolders } from "./holders.ts";
import type { Homes } from "./homes.ts";
import {
  type ChatChange,
  changeChat,
  createChat,
  createInvite,
  firstEpoch,
  listMembers,
} from "./members.ts";
import {
  append,
  messageOf,
  readPage,
  readStored,
  replace,
  setMark,
  textFields,
} from "./messages.ts";
import type { Settings } from "./settings.ts";
import { listStatements, setTimer } from "./statements.ts";
import type { Titles } from "./titles.ts";

const FILES_MAX = 256;

const invitesShape = s.object({
  invites: s.list(
    s.object({
      key: s.key,
      issuer: s.id,
      device_revoked: s.flag,
      expires_ms: s.count,
      uses: s.count,
    }),
  ),
});

export interface ChatParts {
  homes: Homes;
  settings: Settings;
  titles: Titles;
  /** Returns the account of an id or `@username`. */
  resolve(who: string): Promise<string>;
}

async function history(
  cx: Context,
  chat: string,
  options: HistoryOptions,
  verify: () => Promise<unknown>,
): Promise<HistoryPage> {
  const { before, after, around } = options;
  const limit = s.givenCount(options.limit ?? 50, "limit", 1, 256);
  const given = [before, after, around].filter((id) => id !== undefined);
  if (given.length > 1) throw s.invalid("give at most one of before, after and around");
  const anchor = s.givenCount(given[0] ?? Number.MAX_SAFE_INTEGER, "a message's id");
  // The page has ids below `split`, ids from it on, or both.
  const split = Math.max(1, after === undefined ? anchor : anchor + 1);
  const olderLimit = after !== undefined ? 0 : around !== undefined ? limit >> 1 : limit;
  const [older, newer] = await Promise.all([
    olderLimit > 0 && split > 1
      ? readPage(cx, chat, { before: split, limit: olderLimit }, options)
      : undefined,
    olderLimit < limit
      ? readPage(cx, chat, { from: split, limit: limit - olderLimit }, options)
      : undefined,
  ]);
  const stored = [...(older?.messages ?? []), ...(newer?.messages ?? [])];
  const closed = [...(older?.closed ?? []), ...(newer?.closed ?? [])];
  return {
    messages: stored.map((each) => messageOf(cx, chat, each, verify)),
    older: older ? older.next : split > 1 ? split : undefined,
    newer: newer ? newer.next && newer.next - 1 : before === undefined ? undefined : split - 1,
    olderGap: older?.beyond && { before: older.beyond.id + 1, dateMs: older.beyond.date_ms },
    newerGap: newer?.beyond && {
      after: newer.beyond.id - 1,
      dateMs: newer.beyond.date_ms,
      nextOpen: newer.next_open,
    },
    closed: closed.map(({ id, date_ms }) => ({ id, dateMs: date_ms })),
  };
}

function keyOf({ key = newKey() }: SendOptions): string {
  if (!/^[!-~]{1,56}$/.test(key)) throw s.invalid("key must have 1 to 56 printable characters");
  return key;
}

async function send(cx: Context, chat: string, message: NewMessage, options: SendOptions) {
  const { text = "", replyTo, ...others } = message;
  const [key, { signal, onProgress }] = [keyOf(options), options];
  const files = [...(options.files ?? [])];
  s.givenCount(files.length, "the number of files", 0, FILES_MAX);
  const reply_to_message_id =
    replyTo === undefined ? undefined : s.givenCount(replyTo, "replyTo", 1);
  const total = files.reduce((sum, file) => sum + file.size, 0);
  const attempt = async () => {
    let sent = 0;
    const onBytes = (bytes: number) => {
      sent += bytes;
      onProgress?.(sent, total);
    };
    const attached: Content[] = [];
    for (const [index, file] of files.entries()) {
      const how = { key: `${key}-f${index}`, sendKey: key, signal, onBytes };
      attached.push(await upload(cx, chat, file, how));
    }
    const first = { ...textFields(text), reply_to_message_id, ...others, ...attached[0] };
    const rest = attached.slice(1).map((fields) => ({ ...textFields(""), ...fields }));
    const messages = [first, ...rest].map((fields, index) => ({
      idempotency_key: index > 0 ? `${key}-m${index}` : key,
      content: exactJson({ type: "message", ...fields }),
    }));
    return append(cx, chat, messages, signal);
  };
  try {
    return messageOf(cx, chat, await (files.length > 0 ? untilFilesArrive(attempt) : attempt()));
  } catch (error) {
    // Without the key, nobody can resume the upload.
    if (options.key === undefined) abandon(cx, chat, key).catch(() => {});
    throw error;
  }
}

export function chatOf({ homes, settings, titles, resolve }: ChatParts, id: string): Chat {
  s.givenId(id, "a chat");
  const missing = () =>
    new QuorateError("not_found", "not_found", "the chat is not in this account's inbox");
  const home = (signal?: AbortSignal) => homes.of(id, signal);
  const verified = () => homes.forWriting(id);
  /** Also notes that the user reads or writes in the chat. */
  const focused = async (signal?: AbortSignal) => {
    const cx = await home(signal);
    cx.focus.touch(id);
    return cx;
  };
  const writing = async ({ signal }: SendOptions, work: (cx: Context) => Promise<Message>) => {
    const cx = await homes.forWriting(id, signal);
    cx.focus.touch(id);
    const sent = await work(cx);
    await homes.noteUsed(cx);
    return sent;
  };
  const change = async (what: ChatChange) => changeChat(await home(), id, what);
  const rowOf = async (cx: Context, signal?: AbortSignal) => {
    const row = (await cx.inbox.current(signal)).get(id);
    if (!row || isHidden(row.kind)) throw missing();
    return row;
  };
  return {
    id,
    async info({ previews, signal } = {}) {
      const cx = await home(signal);
      return titles.entry(cx, await rowOf(cx, signal), previews, signal);
    },
    history: async (options = {}) => history(await focused(options.signal), id, options, verified),
    async message(number, { old, signal } = {}) {
      s.givenCount(number, "a message's id", 1);
      const cx = await home(signal);
      const stored = await readStored(cx, id, number, { old, signal });
      return stored && messageOf(cx, id, stored, verified);
    },
    send: (message, options = {}) => writing(options, (cx) => send(cx, id, message, options)),
    abandonSend: async (key) => abandon(await home(), id, key),
    append: (content, options = {}) =>
      writing(options, async (cx) => {
        const message = { idempotency_key: keyOf(options), content: exactJson(content) };
        return messageOf(cx, id, await append(cx, id, [message], options.signal));
      }),
    // Few sessions report, so a bundler may load that code later.
    async report(message, options) {
      const writers = { append, createChat, setTimer, textFields };
      return (await import("./report.ts")).report(writers, homes, id, message, options);
    },
    async markRead(last) {
      const cx = await focused();
      await setMark(cx, id, s.givenCount(last ?? (await rowOf(cx)).last, "a message's id"));
    },
    async accept() {
      const cx = await home();
      await setMark(cx, id, 0);
      await homes.noteUsed(cx);
    },
    draft: async () => (await settings.drafts()).get(id) ?? "",
    saveDraft: (text) => settings.saveDraft(id, text),
    draftKey: (text) => settings.draftKey(id, text),
    continuedIn: async () => continuedIn(homes, await rowOf(await home())),
    async rename(name) {
      const cx = await verified();
      const profile = await readStored(cx, id, 0);
      if (!profile) throw missing();
      const signed = await signName(cx, `chat ${id}`, { name });
      await replace(cx, id, profile, { ...trustedFields(profile, cx.account), ...signed });
    },
    setTimer: async (seconds) => setTimer(await home(), id, seconds),
    keepsRemoved: async () => keepsRemoved(await home(), id),
    setKeepsRemoved: async (isOn) => setKeepsRemoved(await verified(), id, isOn),
    statements: async (options = {}) => listStatements(await home(options.signal), id, options),
    async members({ after } = {}) {
      const { members, next } = await listMembers(
        await home(),
        id,
        256,
        after && s.givenId(after, "after"),
      );
      return { members: members.map(({ account, role, bot }) => ({ account, role, bot })), next };
    },
    async add(who, { admin, history = false } = {}) {
      const cx = await home();
      const [account, from_epoch] = await Promise.all([resolve(who), firstEpoch(cx, id, history)]);
      await changeChat(cx, id, {
        add: { account, role: admin ? "admin" : "member", from_epoch, history },
      });
    },
    remove: async (account) => change({ remove: { account: s.givenId(account, "an account") } }),
    setRole: async (account, role) =>
      change({ set_role: { account: s.givenId(account, "an account"), role } }),
    async leave() {
      await change("leave").catch(async (error: unknown) => {
        if (!hasCode(error, "subscriber")) throw error;
        const cx = await home();
        await cx.home.call(
          { method: "DELETE", path: pathOf(id, "/mark"), access: read(id) },
          s.anything,
        );
        cx.inbox.expect(id);
      });
    },
    invite: async (options = {}) => createInvite(await home(), id, options),
    async invites() {
      const cx = await home();
      const { invites } = await cx.home.call(
        { path: pathOf(id, "/invites"), access: read(id) },
        invitesShape,
      );
      const valid = invites.filter(
        (each) => !each.device_revoked && each.expires_ms > cx.clock.now(),
      );
      return valid.map(({ key, issuer, expires_ms, uses }) => ({
        key,
        issuer,
        expiresMs: expires_ms,
        uses,
      }));
    },
    revokeInvite: async (key) =>
      change({ revoke_invite: { key: s.givenKey(key, "an invite's key") } }),
    hideOwn: async () => hideOwn(await home(), id),
    clear: async (options = {}) => clear(await home(options.signal), id, options),
    delete: async (options = {}) => deleteChat(await home(options.signal), id, options),
    retryDeletions: async (options = {}) => retryDeletions(await home(options.signal), id, options),
    pendingDeletions: async () => pendingDeletions(await home(), id),
    cancelDeletion: async (deletion) => cancelDeletion(await home(), id, deletion),
    keyHolders: async () => keyHolders(await home(), id),
  };
}
