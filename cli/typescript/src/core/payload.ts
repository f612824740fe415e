// Shapes for payloads that somebody else has signed.
//
// Custodians accept several spellings of one payload (`docs/format.md`), and the signer chooses
// among them. A stricter reader would let that signer make a chain or an inbox unreadable.

import * as s from "./shape.ts";

const anyCase = s.matching(/^[0-9a-f]{64}$/i);

/** An id or key in either case. Returns it in lower case. */
export const spelledId: s.Shape<string> = (value, path) => anyCase(value, path).toLowerCase();

/** An object, or a list of its values in the order of `fields`. */
export function struct<S extends Record<string, s.Shape<unknown>>>(fields: S) {
  const [object, names] = [s.object(fields), Object.keys(fields)];
  const named = (values: unknown[]) => Object.fromEntries(names.map((n, at) => [n, values[at]]));
  return (value: unknown, path: string) =>
    object(Array.isArray(value) ? named(value) : value, path);
}

/** Reads `"name"` or `{"name": content}`. */
export const variant: s.Shape<[name: string, content: unknown]> = (value, path) => {
  if (typeof value === "string") return [value, null];
  const [entry, ...others] = Object.entries(s.record(value, path));
  if (!entry || others.length > 0) throw s.malformed(`${path} does not have exactly one field`);
  return entry;
};
