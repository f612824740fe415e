// Reads a message as a person sees it. `docs/api/vectors/content.json` has examples.

import type { Content } from "../api/chats.ts";
import type { Imported, Media, Reading, Reply, Span } from "../api/content.ts";
import { isRecord } from "./shape.ts";
import { clean } from "./text.ts";
import { ACTIONS, FILE_DETAILS, FILE_KINDS, MEDIA, OTHER_ACTION } from "./wording.ts";

export const FILES = "quorate:files";
/** The most names of a service action, or answers of a poll, that are shown. */
const ITEMS_MAX = 32;
const STYLES = [
  "bold",
  "italic",
  "underline",
  "strikethrough",
  "code",
  "pre",
  "spoiler",
  "blockquote",
] as const;
/** A URL that leads to the web, and has nothing that could disguise its host. */
const SAFE_LINK = /^https?:\/\/[a-z0-9.:-]+([/?#][!-~]*)?$/i;
const UNITS = { day: 86_400, hour: 3_600, minute: 60, second: 1 };
const DELETED = "Deleted account";

const string = (value: unknown) => (typeof value === "string" ? value : undefined);
const integer = (value: unknown) => (Number.isSafeInteger(value) ? (value as number) : undefined);
const list = (value: unknown): unknown[] => (Array.isArray(value) ? value : []);
const record = (value: unknown): Content => (isRecord(value) ? value : {});
const lookUp = (table: Record<string, string>, key = "") =>
  Object.hasOwn(table, key) ? table[key] : undefined;
/** A name must not end the quotation around it. */
const label = (text = "") => clean(text).replace(/["\u201c-\u201f\u2033\uff02]/g, "'");
const nameOf = (name?: string) => label(name) || "Somebody";

/** Returns what a person sees of a message. All of it is the claim of `message.account`. */
export function readContent({ content, sentMs }: { content: Content; sentMs: number }): Reading {
  const imported = importedOf(content, sentMs);
  const action = content.type === "service" ? actionOf(content, imported!.sender) : undefined;
  const spans = spansOf(content.text);
  const rest =
    content.type === "unsupported"
      ? "message that Telegram did not export"
      : content.text === ""
        ? "empty message"
        : "data";
  const media =
    mediaOf(content) ?? (action || spans.length ? undefined : { kind: rest, details: [] });
  const author = content.forwarded_from === null ? "" : string(content.forwarded_from);
  const forwardedFrom = author === undefined ? undefined : nameOf(author);
  return { imported, reply: replyOf(content), forwardedFrom, action, media, spans };
}

/** Returns the action and the media in brackets, and then the text. It can have line breaks. */
export function summary({ action, media, spans }: Reading): string {
  const details = media?.details.length ? `: ${media.details.join(" | ")}` : "";
  const text = spans.map((span) => span.text).join("");
  const parts = [action && `[${action}]`, media && `[${media.kind}${details}]`, text];
  return parts.filter(Boolean).join(" ");
}

/** Returns a string, or a list of strings and spans, without formatting. */
export const plainText = (text: unknown): string =>
  string(text) ??
  list(text)
    .map((item) => string(item) ?? string(record(item).text) ?? "")
    .join("");

export function replyOf(content: Content): Reply | undefined {
  const id = integer(content.reply_to_message_id);
  if (id === undefined) return undefined;
  if (importedOf(content, 0)?.id === undefined) return id > 0 ? { to: "stored", id } : undefined;
  return "reply_to_peer_id" in content ? { to: "elsewhere" } : { to: "imported", id };
}

/** Lists the objects that a message names, with the field that names each. */
export function objectsOf(content: Content): [field: string, id: string][] {
  const named = Object.entries(record(content[FILES]));
  const isId = (id: unknown) => typeof id === "string" && /^[0-9a-f]{32}$/.test(id);
  return named.filter((entry): entry is [string, string] => isId(entry[1]));
}

export function importedOf(content: Content, sentMs: number): Imported | undefined {
  const { from, actor, type } = content;
  const ms = claimedMs(content);
  const sender =
    string(from) ?? string(actor) ?? (from === null || actor === null ? DELETED : undefined);
  const isOfImporter =
    type === "service" ||
    type === "unsupported" ||
    ["quorate:part", "quorate:unreadable", "quorate:value"].some((key) => key in content);
  if (sender === undefined && ms === undefined && !isOfImporter) return undefined;
  const senderId = "from_id" in content ? content.from_id : content.actor_id;
  return {
    sender: nameOf(sender),
    senderId:
      typeof senderId === "number" ? `user${senderId}` : label(string(senderId)) || undefined,
    dateMs: ms === undefined ? undefined : Math.min(ms, sentMs),
    id: integer(content.id),
    edited: typeof content.edited === "string",
  };
}

/** Old exports have only `date`, a local time without a zone. It is taken as UTC. */
export function claimedMs({ date_unixtime, date }: Content): number | undefined {
  if (/^\d{1,12}$/.test(string(date_unixtime) ?? "")) return Number(date_unixtime) * 1_000;
  const isDate = /^\d{4}-\d\d-\d\dT([01]\d|2[0-3]):\d\d:\d\d$/.test(string(date) ?? "");
  const ms = isDate ? Date.parse(`${date}Z`) : NaN;
  return ms >= 0 ? ms : undefined;
}

function actionOf(content: Content, actor: string): string {
  const [name, members] = [string(content.action) ?? "", list(content.members)];
  const variant =
    members.length === 1 && members[0] === content.actor
      ? "self"
      : content.period === 0
        ? "off"
        : string(content.discard_reason);
  const template = lookUp(ACTIONS, `${name} ${variant}`) ?? lookUp(ACTIONS, name) ?? OTHER_ACTION;
  return fill(template, (field) => {
    if (field === "actor") return actor;
    if (field === "action") return label(name.replaceAll("_", " "));
    if (field !== "members") return label(fieldText(field, content[field]));
    return firstItems(members, (member) => nameOf(string(member) ?? DELETED)).join(", ");
  });
}

function mediaOf(content: Content): Media | undefined {
  const describe = (templates: string[], inner?: unknown) => {
    const text = (field: string) =>
      fieldText(field, field[0] === "." ? record(inner)[field.slice(1)] : content[field]);
    return templates.map((template) => fill(template, text).trim()).filter(Boolean);
  };
  for (const field of ["photo", "file"]) {
    const path = string(content[field]);
    const isStored = objectsOf(content).some(([name]) => name === field);
    if (path === undefined && !isStored) continue;
    const details = describe(FILE_DETAILS);
    if (!isStored)
      details.push(path?.startsWith("(File ") ? "not included in the export" : "not stored");
    return { kind: lookUp(FILE_KINDS, string(content.media_type)) ?? field, details };
  }
  const row = MEDIA.find(([field]) => field in content);
  if (!row) return undefined;
  const [field, kind, templates] = row;
  const inner = content[field];
  // Telegram Desktop writes an invoice as a string that holds JSON.
  const details = describe(templates, field === "invoice_information" ? parsed(inner) : inner);
  const answer = (item: unknown) => describe(["{.text}| ({.voters})"], item).join("");
  const answers = firstItems(list(record(inner).answers), answer).filter(Boolean);
  return { kind, details: [...details, ...answers] };
}

function parsed(value: unknown): unknown {
  try {
    return typeof value === "string" ? JSON.parse(value) : value;
  } catch {
    return undefined;
  }
}

/** Describes the first items of a list, and counts the others. */
function firstItems(items: unknown[], describe: (item: unknown) => string): string[] {
  const more = items.length > ITEMS_MAX ? [`${items.length - ITEMS_MAX} more`] : [];
  return [...items.slice(0, ITEMS_MAX).map(describe), ...more];
}

/** Replaces each `{field}`. A part between `|` is left out if one of its fields has no text. */
function fill(template: string, text: (field: string) => string): string {
  const fillPart = (part: string) => {
    const pieces = part.split(/[{}]/).map((piece, at) => (at % 2 ? text(piece) || null : piece));
    return pieces.includes(null) ? "" : pieces.join("");
  };
  return template.split("|").map(fillPart).join("");
}

function fieldText(field: string, value: unknown): string {
  if (["duration", "duration_seconds", "period"].includes(field)) {
    let rest = Math.max(0, integer(value) ?? 0);
    const parts = Object.entries(UNITS).flatMap(([unit, seconds]) => {
      const count = Math.floor(rest / seconds);
      rest %= seconds;
      return count ? [`${count} ${unit}${count > 1 ? "s" : ""}`] : [];
    });
    return parts.join(" ");
  }
  if (typeof value !== "number") return plainText(value);
  // Outside this range, languages print numbers differently.
  const size = Math.abs(value);
  return size === 0 || (size >= 1e-6 && size <= Number.MAX_SAFE_INTEGER) ? `${value}` : "";
}

function spansOf(value: unknown): Span[] {
  const spans: Span[] = [];
  for (const item of typeof value === "string" ? [value] : list(value)) {
    const { type, ...fields } = record(item);
    const text = string(item) ?? string(fields.text);
    if (!text) continue;
    const style = STYLES.find((style) => style === type);
    const own = text.includes("://") ? text : `https://${text}`;
    const url = type === "text_link" ? string(fields.href) : type === "link" ? own : undefined;
    const href = url && SAFE_LINK.test(url) ? url : undefined;
    const last = spans.at(-1);
    if (last && last.style === style && last.href === href) last.text += text;
    else spans.push({ text, style, href });
  }
  return spans;
}
