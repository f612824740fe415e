// Checks untrusted JSON against a shape, and gives it a type.

import { QuorateError } from "../api/errors.ts";

/** Returns the checked value, or throws. `path` names the value in the error. */
export type Shape<T> = (value: unknown, path: string) => T;
export type Of<S> = S extends Shape<infer T> ? T : never;

export function malformed(what: string): QuorateError {
  return new QuorateError("unverified", "malformed_answer", `the answer is malformed: ${what}`, {
    nextStep: "try again; if it persists, tell the operator of the service",
  });
}

export const invalid = (message: string, code = "invalid_argument") =>
  new QuorateError("invalid", code, message);

const shape =
  <T>(name: string, fits: (value: unknown) => boolean): Shape<T> =>
  (value, path) => {
    if (!fits(value)) throw malformed(`${path} is not ${name}`);
    return value as T;
  };

export const isRecord = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value) && !JSON.isRawJSON(value);
export const isCount = (value: unknown): value is number =>
  Number.isSafeInteger(value) && (value as number) >= 0;

export const anything: Shape<unknown> = (value) => value;
export const record = shape<Record<string, unknown>>("an object", isRecord);
export const flag = shape<boolean>("a boolean", (value) => typeof value === "boolean");
/** Refuses a 64-bit number that JavaScript would round, so that none is signed or compared. */
export const count = shape<number>("an integer from 0 to 2^53", isCount);
export const text = (max = 4096) =>
  shape<string>("a short text", (value) => typeof value === "string" && value.length <= max);
export const matching = (pattern: RegExp) =>
  shape<string>("well-formed", (value) => typeof value === "string" && pattern.test(value));
export const hexOf = (bytes: number) => matching(new RegExp(`^[0-9a-f]{${2 * bytes}}$`));
export const id = hexOf(32);
/** A public key of any algorithm. Only `verify` needs to know the algorithm. */
export const key = matching(/^[a-z0-9-]{1,32}:[0-9a-f]{2,8192}$/);
export const name = matching(/^[a-z][a-z0-9-]{0,31}$/);
export const oneOf = <const T extends string>(...values: T[]) =>
  shape<T>(values.join(" or "), (value) => values.includes(value as T));

export const optional =
  <T>(inner: Shape<T>): Shape<T | undefined> =>
  (value, path) =>
    value === null || value === undefined ? undefined : inner(value, path);

export const list =
  <T>(item: Shape<T>, max = 256): Shape<T[]> =>
  (value, path) => {
    if (!Array.isArray(value) || value.length > max) throw malformed(`${path} is not a short list`);
    return value.map((each) => item(each, path));
  };

/** Keeps only the listed fields. */
export function object<S extends Record<string, Shape<unknown>>>(
  fields: S,
): Shape<{ [K in keyof S]: Of<S[K]> }> {
  const entries = Object.entries(fields);
  return (value, path) => {
    const given = record(value, path);
    const checked: Record<string, unknown> = {};
    for (const [key, field] of entries) checked[key] = field(given[key], `${path}.${key}`);
    return checked as { [K in keyof S]: Of<S[K]> };
  };
}

export function parse<T>(
  json: string,
  expected: Shape<T>,
  path: string,
  reviver?: (key: string, value: unknown) => unknown,
): T {
  let value: unknown;
  try {
    value = JSON.parse(json, reviver);
  } catch {
    throw malformed(`${path} is not JSON`);
  }
  return expected(value, path);
}

/** Checks an id from the caller, before it becomes part of a path or a statement. */
export function givenId(value: string, what: string): string {
  if (!/^[0-9a-f]{64}$/.test(value)) throw invalid(`${what} must be 64 lowercase hex characters`);
  return value;
}

export function givenKey(value: string, what: string): string {
  if (!/^ed25519:[0-9a-f]{64}$/.test(value))
    throw invalid(`${what} must be ed25519: and 64 lowercase hex characters`);
  return value;
}

export function givenCount(
  value: number,
  what: string,
  min = 0,
  max = Number.MAX_SAFE_INTEGER,
): number {
  if (!isCount(value) || value < min || value > max) {
    throw invalid(`${what} must be an integer from ${min} to ${max}`);
  }
  return value;
}
