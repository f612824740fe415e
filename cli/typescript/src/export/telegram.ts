// Turns a chat's records into Telegram Desktop's form, by the rules of `docs/export.md`.
//
// `cli/telegram` has the same rules, and a test compares the results.

import { utf8 } from "../core/bytes.ts";
import { parseExactly } from "../core/json.ts";
import * as s from "../core/shape.ts";

type Fields = Record<string, unknown>;

const RESERVED = "quorate:";
export const FILES = "quorate:files";
const DUPLICATES = "quorate:duplicates";
const NUMBER = "quorate:number";
const ESCAPED_KEY = "quorate:key:";
const ORIGINAL = "quorate:original";
const PART = "quorate:part";
const VALUE = "quorate:value";
/** The other reserved keys could write a second sender. */
const KEPT = ["quorate:command", "quorate:report", "quorate:unreadable"];
const NOT_INCLUDED = "(File not included.)";
const SENDER_CHARS_MAX = 64;
const NAME_BYTES_MAX = 100;
const JOINED_CHARS_MAX = 96 << 20;
const DEPTH_MAX = 128;
/** Deeper values stay on one line, or each of their bytes could take a hundred. Telegram needs 10. */
const INDENT_MAX = 10;
/** The most earlier values for which a key is written again. Any member can name a long one. */
const DUPLICATES_MAX = 16;
/** The end of the year 9999. */
const DATE_MS_MAX = 253_402_300_799_999;

export const recordShape = s.object({
  id: s.count,
  account: s.id,
  sent_ms: s.count,
  edited_ms: s.optional(s.count),
  content: s.record,
});
export type Stored = s.Of<typeof recordShape>;

const isText = (value: unknown): value is string => typeof value === "string";
const keeping = (fields: Fields, keeps: (key: string) => boolean): Fields =>
  Object.fromEntries(Object.entries(fields).filter(([key]) => keeps(key)));
const hasOnly = (fields: Fields, key: string) =>
  Object.hasOwn(fields, key) && Object.keys(fields).length === 1;
const unwrap = (fields: Fields) => (hasOnly(fields, VALUE) ? fields[VALUE] : fields);

/** Returns the path of a file, relative to `result.json`. Its sender chooses only the end. */
export function filePath(id: string, name: string | undefined): string {
  const chars = [...(name ?? "").replace(/[^\p{Alphabetic}\p{N}.-]/gu, "_")];
  const end = chars.slice(-NAME_BYTES_MAX);
  while (utf8(end.join("")).length > NAME_BYTES_MAX) end.shift();
  return `files/${id}${end.length > 0 ? "-" : ""}${end.join("")}`;
}

/** Replaces the paths that members chose for the objects in `ids` with those of the export. */
export function linkFiles(message: unknown, ids: Fields, paths: Map<unknown, string>): void {
  for (const [field, id] of Object.entries(ids)) {
    let [parent, key]: [any, string] = [{ message }, "message"];
    for (const step of field.split("/")) {
      parent = typeof parent === "object" && parent && Object.hasOwn(parent, key) && parent[key];
      key = step.replaceAll("~1", "/").replaceAll("~0", "~");
    }
    if ((s.isRecord(parent) || Array.isArray(parent)) && isText(Reflect.get(parent, key)))
      Reflect.set(parent, key, paths.get(id) ?? NOT_INCLUDED);
  }
}

/** Names the record's account as the sender, and adds the type and the dates if they are missing. */
export function attributed(message: unknown, { account, sent_ms, edited_ms }: Stored): Fields {
  const given = s.isRecord(message) ? message : { text: message };
  const fields = keeping(given, (key) => !key.startsWith(RESERVED) || KEPT.includes(key));
  const claimed = [fields.from, fields.actor].find(isText);
  const shown = [...(claimed ?? "").replace(/[\p{Cc}:\u2028-\u202e\u2066-\u2069]/gu, "")];
  const name = shown.slice(0, SENDER_CHARS_MAX).join("").trim();
  const label = `${claimed === undefined ? "" : `${name}, imported by `}account ${account}`;
  for (const key of "actor" in fields || "actor_id" in fields ? ["from", "actor"] : ["from"])
    Object.assign(fields, { [key]: label, [`${key}_id`]: `account${account}` });
  if (!("type" in fields)) fields.type = "message";
  for (const [key, ms] of Object.entries({ date: sent_ms, edited: edited_ms })) {
    if (ms === undefined || key in fields) continue;
    fields[key] = new Date(Math.min(ms, DATE_MS_MAX)).toISOString().slice(0, 19);
    fields[`${key}_unixtime`] = String(Math.floor(ms / 1000));
  }
  return fields;
}

/** Adds the fields of `content` that `message` no longer has, under `quorate:original`. */
export function withOriginal(message: Fields, content: unknown): Fields {
  const changedIn = (fields: Fields) =>
    Object.entries(s.isRecord(content) ? content : {}).filter(
      ([key, value]) =>
        fields[key] !== value && JSON.stringify(fields[key]) !== JSON.stringify(value),
    );
  if (changedIn(message).length === 0) return message;
  // An imported message can have the key from an earlier export.
  const fields = keeping(message, (key) => key !== ORIGINAL && key !== ESCAPED_KEY + ORIGINAL);
  // The writer must not interpret reserved keys here.
  const escaped = changedIn(fields).map(([key, value]) => [
    key.startsWith(RESERVED) ? ESCAPED_KEY + key : key,
    value,
  ]);
  return { ...fields, [ORIGINAL]: Object.fromEntries(escaped) };
}

/** Puts the parts of one account's long messages together. */
export class Joiner {
  #open: { parts: unknown; next: number; text: string } | undefined;
  readonly #account: string;
  readonly #onInvalid: (id: number) => void;

  constructor(account: string, onInvalid: (id: number) => void) {
    this.#account = account;
    this.#onInvalid = onInvalid;
  }

  get isOpen(): boolean {
    return !!this.#open;
  }

  /** Returns the message that a record completes, if any. */
  push({ id, account, content }: Stored): unknown {
    const fields = keeping(content, (key) => key !== FILES);
    // Another account's parts stay as they are, or an invalid one would spoil the export.
    if (account !== this.#account || !hasOnly(fields, PART)) return unwrap(fields);
    const { part, parts, json } = s.isRecord(fields[PART]) ? fields[PART] : ({} as Fields);
    const before = this.#open;
    this.#open = undefined;
    if (before && part === 0) this.#onInvalid(id);
    const open = part === 0 ? { parts, next: 0, text: "" } : before;
    const fits = open && part === open.next++ && parts === open.parts && s.isCount(parts);
    if (!fits || !isText(json) || (open.text += json).length > JOINED_CHARS_MAX)
      return this.#onInvalid(id);
    if (open.next < parts) return void (this.#open = open);
    try {
      return unwrap(parseExactly(open.text, s.record, "message"));
    } catch {
      return this.#onInvalid(id);
    }
  }
}

/** Writes a value as Telegram Desktop does, and undoes the importer's reserved keys. */
function write(value: unknown, depth: number): string {
  if (!s.isRecord(value) && !Array.isArray(value)) return JSON.stringify(value);
  if (depth > DEPTH_MAX) throw s.malformed("it is nested too deeply");
  const end = depth < INDENT_MAX ? `\n${" ".repeat(depth)}` : "";
  const indent = end && `${end} `;
  const wrap = ([open, close]: string, items: string[]) =>
    items.length > 0
      ? `${open}${indent}${items.join(`,${indent}`)}${end}${close}`
      : `${open}${close}`;
  if (!s.isRecord(value))
    return wrap(
      "[]",
      (value as unknown[]).map((item) => write(item, depth + 1)),
    );
  const number = hasOnly(value, NUMBER) && value[NUMBER];
  if (isText(number) && /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(number)) return number;
  const duplicates = s.isRecord(value[DUPLICATES]) ? value[DUPLICATES] : {};
  const isLong = (key: string) =>
    Array.isArray(duplicates[key]) && duplicates[key].length > DUPLICATES_MAX;
  const valuesOf = (key: string): unknown[] => {
    if (key === DUPLICATES)
      return Object.keys(duplicates).some(isLong) ? [keeping(duplicates, isLong)] : [];
    return [...(Array.isArray(duplicates[key]) && !isLong(key) ? duplicates[key] : []), value[key]];
  };
  const members = Object.keys(value).flatMap((key) => {
    const name = JSON.stringify(key.replace(/^quorate:key:/, ""));
    return valuesOf(key).map((each) => `${name}: ${write(each, depth + 1)}`);
  });
  return wrap("{}", members);
}

/** Returns the JSON of a value that stands inside `depth` others. */
export const jsonOf = (value: unknown, depth = 0) => write(value, depth);
