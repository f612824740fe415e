// Reads, writes and edits messages with the content of `docs/content.md`.

import type { Content, DeleteOptions, KeyOptions, Message, NewMessage } from "../api/chats.ts";
import { newKey } from "../core/bytes.ts";
import { objectsOf, plainText, replyOf } from "../core/content.ts";
import { exactJson } from "../core/json.ts";
import * as s from "../core/shape.ts";
import { abortable, hasKind, ignoring } from "../core/tasks.ts";
import { type Context, pathOf, read, write } from "./context.ts";
import { type Target, deleteTarget, readPlan, withDeletion } from "./deletions.ts";
import { attachmentsOf, deletableFiles, filesOf } from "./files.ts";
import { finishQuietly } from "./unfinished.ts";

/** Most files in one deletion statement. */
const OBJECTS_MAX = 32;

const storedShape = s.object({
  id: s.count,
  revision: s.count,
  sent_ms: s.count,
  edited_ms: s.optional(s.count),
  account: s.id,
  key_ms: s.optional(s.count),
  content: s.record,
});
export type Stored = s.Of<typeof storedShape>;

const closedShape = s.object({ id: s.count, date_ms: s.count });
const pageShape = s.object({
  messages: s.list(storedShape),
  next: s.optional(s.count),
  closed: s.optional(s.list(closedShape)),
  beyond: s.optional(closedShape),
  next_open: s.optional(s.count),
});
const writtenShape = s.object({ id: s.count, revision: s.count, at_ms: s.count });
const appendedShape = s.object({ messages: s.list(writtenShape) });

export const textFields = (text: string) => ({ text, text_entities: [{ type: "plain", text }] });

/** Reads a page from `from` on, or the one that ends before `before`. */
export async function readPage(
  cx: Context,
  chat: string,
  query: { from?: number; before?: number; limit: number },
  { old, signal }: KeyOptions = {},
) {
  const { from = 1, before = Infinity } = query;
  const page = await cx.home.call(
    { path: pathOf(chat, "/messages"), query, access: read(chat, old), signal },
    pageShape,
  );
  let last = from - 1;
  for (const { id } of page.messages) {
    if (id <= last || id >= before)
      throw s.malformed("a page has messages that were not asked for");
    last = id;
  }
  const next = page.next ?? (query.before === undefined ? page.next_open : undefined);
  if (
    next !== undefined &&
    (query.before === undefined ? next <= Math.max(from, last) : next >= before)
  ) {
    throw s.malformed("the next page does not advance");
  }
  return page;
}

/** Returns undefined for a deleted message. */
export async function readStored(
  cx: Context,
  chat: string,
  id: number,
  { old, signal }: KeyOptions = {},
): Promise<Stored | undefined> {
  const call = { path: pathOf(chat, `/messages/${id}`), access: read(chat, old), signal };
  const stored = await cx.home.call(call, storedShape).catch(ignoring("not_found"));
  if (stored && stored.id !== id) throw s.malformed("it has another message");
  return stored;
}

/** Appends messages, all or none, and returns the first. */
export async function append(
  cx: Context,
  chat: string,
  messages: { idempotency_key: string; content: Content }[],
  signal?: AbortSignal,
): Promise<Stored> {
  const call = {
    path: pathOf(chat, "/messages"),
    json: { messages },
    access: write(chat),
    signal,
  };
  const [written] = (await cx.home.call(call, appendedShape)).messages;
  if (!written) throw s.malformed("it names no message");
  const last = written.id + messages.length - 1;
  cx.inbox.expect(chat, (row) => !!row && row.last >= last && (row.mark ?? 0) >= last);
  const { id, revision, at_ms: sent_ms } = written;
  const content = messages[0]!.content;
  return {
    id,
    revision,
    sent_ms,
    edited_ms: undefined,
    account: cx.account,
    key_ms: undefined,
    content,
  };
}

/** Raises the read mark, which also accepts a request. */
export async function setMark(cx: Context, chat: string, id: number): Promise<void> {
  const call = { method: "PUT", path: pathOf(chat, "/mark"), json: { id }, access: read(chat) };
  await cx.home.call(call, s.anything);
  cx.inbox.expect(chat, (row) => (row?.mark ?? -1) >= id);
}

/** Replaces the content of a message or profile, and deletes the former one. */
export async function replace(
  cx: Context,
  chat: string,
  stored: Stored,
  content: Content,
  { old, signal }: KeyOptions = {},
): Promise<Stored> {
  const [idempotency_key, headers] = [newKey(), { "if-match": `"${stored.revision}"` }];
  const target = { what: "former" as const, messages: [stored.id], objects: [] };
  const { revision, at_ms } = await withDeletion(cx, chat, target, { old, signal }, (former) => {
    const access = write(chat, old);
    const [path, json] = [
      pathOf(chat, `/messages/${stored.id}`),
      { idempotency_key, content, former },
    ];
    return cx.home.call({ method: "PUT", path, headers, json, access, signal }, writtenShape);
  });
  cx.inbox.expect(chat);
  return { ...stored, account: cx.account, content, revision, edited_ms: at_ms, key_ms: undefined };
}

const idsOf = (content: Content) => new Set(objectsOf(content).map(([, id]) => id));

/** Deletes files in as many statements as they need. */
async function deleteFiles(cx: Context, chat: string, ids: string[], options: KeyOptions) {
  const all = [];
  for (let objects; (objects = ids.splice(0, OBJECTS_MAX)).length > 0;)
    all.push(await deleteTarget(cx, chat, { what: "anyone", messages: [], objects }, options));
  return all;
}

/** Hides files that the home does not remove with their message, because they are not attached to it. */
async function hideFiles(cx: Context, chat: string, stored: Stored, signal?: AbortSignal) {
  const named = [...idsOf(stored.content)];
  const loose = await filesOf(cx, chat, stored, named, signal).then(
    (files) => files.flatMap(({ id, isAttached }) => (isAttached ? [] : id)),
    (error: unknown) => {
      // A bot, or an account that has left, cannot list files. The home refuses those of others.
      if (hasKind(error, "forbidden", "not_found")) return named;
      throw error;
    },
  );
  for (const id of loose) {
    const target: Target = { what: "own", messages: [], objects: [id], hide_only: true };
    await deleteTarget(cx, chat, target, { signal }).catch(
      ignoring("not_found", "statement_role_missing"),
    );
  }
}

async function deleteMessage(cx: Context, chat: string, stored: Stored, options: DeleteOptions) {
  const { forMe, keepFiles, old, signal } = options;
  const target: Target = {
    what: forMe ? "me" : "anyone",
    messages: [stored.id],
    objects: [],
    keep_files: keepFiles || undefined,
  };
  if (options.hideOnly && !forMe) {
    if (!keepFiles) await hideFiles(cx, chat, stored, signal);
    return deleteTarget(cx, chat, { ...target, what: "own", hide_only: true }, options);
  }
  let named = keepFiles ? [] : [...idsOf(stored.content)];
  // The plan names no epoch while somebody else may still see the message.
  if (forMe && named[0] && !(await readPlan(cx, chat, target, options)).epochs[0]) named = [];
  const files = await deletableFiles(cx, chat, stored, named, signal);
  if (!forMe) target.objects = files.splice(0, OBJECTS_MAX);
  // The message goes last, so that a repeated call still finds its files.
  const earlier = await deleteFiles(cx, chat, files, { old, signal });
  const deletion = await deleteTarget(cx, chat, target, options);
  for (const each of earlier) await each.refresh(options);
  // In a dialogue, the statement names no epoch, and only this account is told that a key waits.
  if (forMe && deletion.keptByOthers)
    await abortable(finishQuietly(cx, chat), signal).catch(() => {});
  return deletion;
}

/** An edited text is no longer that of its origin. */
const NO_ORIGIN = {
  forwarded_from: undefined,
  forwarded_from_id: undefined,
  forwarded_date_unixtime: undefined,
};

/** Sets the named fields. A new text also replaces the fields that describe the former one. */
function edited(content: Content, change: NewMessage): Content {
  const { replyTo, ...fields }: NewMessage = exactJson(change);
  if (replyTo !== undefined) fields.reply_to_message_id = s.givenCount(replyTo, "replyTo", 1);
  if (fields.text === undefined) return { ...content, ...fields };
  const { text_entities } = typeof fields.text === "string" ? textFields(fields.text) : fields;
  const spans = "text_entities" in content && { text_entities };
  return { ...content, ...spans, ...NO_ORIGIN, ...fields };
}

/** `verify` checks the chat's genesis before an edit, unless the caller already has. */
export function messageOf(
  cx: Context,
  chat: string,
  stored: Stored,
  verify?: () => Promise<unknown>,
): Message {
  const { content } = stored;
  const reply = replyOf(content);
  const rewrite: Message["replace"] = async (given, options = {}) => {
    const exact = exactJson(given);
    await verify?.();
    const kept = idsOf(exact);
    const named = [...idsOf(content)].filter((id) => !kept.has(id));
    const dropped = await deletableFiles(cx, chat, stored, named, options.signal);
    const replaced = await replace(cx, chat, stored, exact, options);
    await deleteFiles(cx, chat, dropped, options);
    return messageOf(cx, chat, replaced);
  };
  return {
    chat,
    id: stored.id,
    revision: stored.revision,
    account: stored.account,
    mine: stored.account === cx.account,
    sentMs: stored.sent_ms,
    editedMs: stored.edited_ms,
    keyMs: stored.key_ms,
    text: plainText(content.text),
    replyTo: reply?.to === "stored" ? reply.id : undefined,
    files: attachmentsOf(cx, chat, content),
    content,
    json: () => exactJson(content),
    edit: async (fields, options) => rewrite(edited(content, fields), options),
    replace: rewrite,
    delete: (options = {}) => deleteMessage(cx, chat, stored, options),
  };
}
