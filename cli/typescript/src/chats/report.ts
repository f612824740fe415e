// Reports a message to moderators (`docs/content.md`), as `forward::report` does in Rust.

import { blake3 } from "@noble/hashes/blake3.js";
import type { Content, Message, Report, ReportOptions } from "../api/chats.ts";
import { hex, newKey, utf8 } from "../core/bytes.ts";
import { FILES, claimedMs, objectsOf, readContent, summary } from "../core/content.ts";
import * as s from "../core/shape.ts";
import { hasCode, hasKind } from "../core/tasks.ts";
import { type Context, pathOf, read } from "./context.ts";
import {
  type FileRef,
  abandon,
  describeObject,
  readRange,
  untilFilesArrive,
  upload,
} from "./files.ts";
import type { Homes } from "./homes.ts";
import type { createChat } from "./members.ts";
import type { append, textFields } from "./messages.ts";
import type { setTimer } from "./statements.ts";

/** Most files that the home lets one message have. */
const FILES_MAX = 64;
/** Most bytes of files that are copied. The sender chose them, but the reporter's quota pays. */
const FILES_BYTES_MAX = 32 << 20;
/** A file that apps do not show is copied only while all files stay below this. */
const UNSHOWN_BYTES_MAX = 1 << 20;
/** Longest content that a report holds itself. Its copy can be three times as long. */
const CONTENT_BYTES_MAX = 128 << 10;
const EXCERPT_CHARS = 4096;
const TTL_S = 30 * 24 * 3600;
/** Fields that describe a message's place in its own chat. */
const NOT_FORWARDED =
  /^(quorate:.*|id|(date|edited)(_unixtime)?|(from|actor)(_id)?|reactions|reply_to_(message|peer)_id)$/s;

const chatShape = s.object({ ttl_s: s.optional(s.count), pending_until_ms: s.optional(s.count) });

/** The caller passes these. Importing them would split the main bundle, which then compresses worse. */
interface Writers {
  append: typeof append;
  createChat: typeof createChat;
  setTimer: typeof setTimer;
  textFields: typeof textFields;
}

const keyFor = (what: string) => hex(blake3(utf8(what))).slice(0, 32);

/** Returns a dialogue with `moderators` at this home that has a timer, or else creates one. */
async function dialogueWithTimer(
  { createChat, setTimer }: Writers,
  homes: Homes,
  cx: Context,
  moderators: string,
): Promise<string> {
  const rows = [...(await cx.inbox.current()).values()];
  const open = rows.filter((row) => row.partner === moderators && !row.partner_left);
  // A repetition must choose the same one, whatever was written since.
  for (const chat of open.map((row) => row.chat).sort()) {
    await homes.forWriting(chat);
    const found = await cx.home.call({ path: pathOf(chat), access: read(chat) }, chatShape);
    if (found.ttl_s !== undefined && found.pending_until_ms === undefined) return chat;
  }
  const chat = await createChat(cx, { dialogue: { with: moderators } }, { name: "Reports" });
  await setTimer(homes.note(chat, cx), chat, TTL_S);
  return chat;
}

/** Returns the forwarded copy of a content, without its files. It keeps an earlier origin. */
function forwarded(content: Content, { account, sentMs }: Message): Content {
  const copy = Object.fromEntries(
    Object.entries(content).filter(([field]) => !NOT_FORWARDED.test(field)),
  );
  if ("forwarded_from" in content) return copy;
  const senders = [content.from, content.actor];
  const name = senders.find((each) => typeof each === "string") ?? senders.find((x) => x === null);
  const claimed = content.from_id ?? content.actor_id;
  const id = typeof claimed === "number" ? `user${claimed}` : claimed;
  // The reporter saw only an imported name, and must not vouch for an account behind it.
  const importedId = typeof id === "string" && !id.startsWith("account") ? id : null;
  return {
    ...copy,
    forwarded_from: name === undefined ? `account ${account}` : name,
    forwarded_from_id: name === undefined ? `account${account}` : importedId,
    forwarded_date_unixtime: String(Math.floor((claimedMs(content) ?? sentMs) / 1000)),
  };
}

/** Uploads a file again, piece by piece, and returns its new id. */
async function copyFile(
  cx: Context,
  file: FileRef,
  { length, name, media_type }: Awaited<ReturnType<typeof describeObject>>,
  to: string,
  key: string,
) {
  const slice = (from: number, end: number) => ({
    size: Math.min(end, length) - from,
    async arrayBuffer() {
      const parts = [];
      for (let at = from, part; at < Math.min(end, length); at += part.length)
        parts.push((part = await readRange(cx, file, at, Math.min(end, length))));
      return new Blob(parts).arrayBuffer();
    },
  });
  const source = { size: length, name, type: media_type ?? "", slice };
  return objectsOf(await upload(cx, to, source, { key }))[0]?.[1];
}

export async function report(
  writers: Writers,
  homes: Homes,
  chat: string,
  reported: Message,
  { moderators, reason, key = newKey(), old }: ReportOptions,
): Promise<Report> {
  s.givenId(moderators, "moderators");
  if (reported.chat !== chat) throw s.invalid("the message is not of this chat");
  const cx = await homes.of(chat);
  const dialogue = await dialogueWithTimer(writers, homes, cx, moderators);
  return untilFilesArrive(() => sendCopy(writers, cx, dialogue, reported, { reason, key, old }));
}

/** Copies a message and its files into the dialogue with the moderators. */
async function sendCopy(
  writers: Writers,
  cx: Context,
  dialogue: string,
  reported: Message,
  { reason, key, old }: Pick<ReportOptions, "reason" | "old"> & { key: string },
): Promise<Report> {
  const { chat, id, account } = reported;
  let [content, named] = [reported.content, objectsOf(reported.content)];
  const byField = new Map(named);
  const shown = ["photo", "file"].flatMap((field) => byField.get(field) ?? []);
  let attachment: Content = {};
  const whole = new File([JSON.stringify(content)], "message.json", { type: "application/json" });
  if (whole.size > CONTENT_BYTES_MAX) {
    attachment = await upload(cx, dialogue, whole, { key: keyFor(`${key} ${chat} ${id}`) });
    const text = summary(readContent({ content, sentMs: 0 }));
    const start = [...text.slice(0, 2 * EXCERPT_CHARS)].slice(0, EXCERPT_CHARS);
    content = { type: "message", ...writers.textFields(start.join("")) };
    named = named.map(([, file]) => [file, file]);
  }

  // The files that the reporter saw come first, so that others cannot use up the limits.
  const files = [...new Set([...shown, ...named.map(([, file]) => file).sort()])];
  const copies = new Map<string, string>();
  let bytes = 0;
  for (const file of files.slice(0, FILES_MAX - objectsOf(attachment).length)) {
    const [source, once] = [{ chat, id: file, old }, keyFor(`${key} ${chat} ${file}`)];
    const bytesMax = shown.includes(file) ? FILES_BYTES_MAX : UNSHOWN_BYTES_MAX;
    try {
      const object = await describeObject(cx, source);
      // A member could name files that they cannot read, to get them from the reporter.
      if (object.account !== account || object.seen_ttl_s !== undefined) continue;
      if (bytes + object.length > bytesMax) continue;
      bytes += object.length;
      copies.set(file, (await copyFile(cx, source, object, dialogue, once))!);
    } catch (error) {
      // A sender must not prevent a report with a file above the reporter's quota.
      if (hasKind(error, "signed_out") || hasCode(error, "closed")) throw error;
      await abandon(cx, dialogue, once).catch(() => {});
    }
  }
  const leftOut = files.filter((file) => !copies.has(file));
  const copied = named.flatMap(([field, file]) =>
    copies.has(file) ? [[field, copies.get(file)]] : [],
  );
  const allFiles = [...objectsOf(attachment), ...copied];

  const copy = forwarded(content, reported);
  // The abuse can be in any field.
  const dropped = Object.entries(content).filter(([f, value]) => f !== FILES && copy[f] !== value);
  const omitted = dropped.length > 0 ? JSON.stringify(Object.fromEntries(dropped)) : undefined;
  const files_left_out = leftOut.length || undefined;
  const message = {
    ...copy,
    ...attachment,
    [FILES]: allFiles.length > 0 ? Object.fromEntries(allFiles) : undefined,
    "quorate:report": { chat, message: id, account, reason, omitted, files_left_out },
  };
  const written = await writers.append(cx, dialogue, [{ idempotency_key: key, content: message }]);
  return { chat: dialogue, id: written.id, leftOut };
}
