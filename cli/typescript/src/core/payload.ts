// The one spelling of a signed payload (`docs/format.md`).

import { QuorateError } from "../api/errors.ts";
import * as s from "./shape.ts";

/** Writes RFC 8785. It leaves out fields without a value, and refuses any number but a count. */
export function canonical(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(canonical).join()}]`;
  if (s.isRecord(value)) {
    const names = Object.keys(value).filter((name) => (value[name] ?? null) !== null);
    if (names.some((name) => /[^\0-\x7f]/.test(name))) throw s.invalid("a name is not ASCII");
    const member = (name: string) => `${JSON.stringify(name)}:${canonical(value[name])}`;
    return `{${names.sort().map(member).join()}}`;
  }
  const isText = typeof value === "string" && !/\p{Surrogate}/u.test(value);
  if (isText || typeof value === "boolean" || s.isCount(value)) return JSON.stringify(value);
  throw s.invalid("a statement can have only texts, flags, and integers from 0 to 2^53 - 1");
}

/** Returns the JSON inside a statement of a later feature level. Any other payload is its own JSON. */
export function withoutLevel(payload: string): string {
  const [, level, json = ""] = /^\{"level":([1-9]\d*),"payload":(.*)\}$/s.exec(payload) ?? [];
  return Number(level) > 3 && Number(level) < 2 ** 32 ? json : payload;
}

/** Reads a payload in its one spelling. Like every shape, it ignores unknown fields. */
export function readPayload<T>(payload: string, shape: s.Shape<T>, path: string): T {
  const json = withoutLevel(payload);
  const value = s.parse(json, s.anything, path);
  if (!isSpelling(json, value)) throw s.malformed(`${path} is not spelled canonically`);
  return shape(value, path);
}

function isSpelling(payload: string, value: unknown): boolean {
  try {
    return canonical(value) === payload;
  } catch {
    // This includes nesting that is too deep for the stack.
    return false;
  }
}

/** Reads `"name"` or `{"name": fields}`. */
export const variant: s.Shape<[name: string, content: unknown]> = (value, path) => {
  if (typeof value === "string") return [value, undefined];
  const [entry, ...others] = Object.entries(s.record(value, path));
  if (!entry || others.length > 0) throw s.malformed(`${path} does not have exactly one field`);
  return entry;
};

/** What a genesis `requires` of a client. This version knows no requirement. */
export const requiresShape = s.list(s.text(), 1024);

export const updateNeeded = (what: string) =>
  new QuorateError("invalid", "update_needed", `${what} needs a later version of this app`, {
    nextStep: "update the app",
  });
