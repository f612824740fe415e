/// <reference lib="es2026.json" />

import { type Shape, invalid, isRecord, parse, record } from "./shape.ts";

/** A reviver is slow, so only a text that may have a number beyond 2^53 gets one. */
const LARGE_NUMBER = /[:,[]\s*-?(\d{16}|[\d.]+[eE])/;

const isLarge = (value: unknown): boolean =>
  typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;

const keepDigits = (_key: string, value: unknown, context?: { source?: string }): unknown =>
  isLarge(value) ? JSON.rawJSON(context!.source!) : value;

/** Parses JSON, and keeps each number beyond 2^53 as a `JSON.rawJSON` with its digits. */
export const parseExactly = <T>(json: string, shape: Shape<T>, path: string): T =>
  parse(json, shape, path, LARGE_NUMBER.test(json) ? keepDigits : undefined);

/** Whether a home would round this JSON text. It stores 64-bit integers and doubles. */
function isRounded(json: string): boolean {
  if (!/^-?\d+$/.test(json)) return Math.abs(Number(json)) === Infinity;
  return BigInt(json) < -(2n ** 63n) || BigInt(json) >= 2n ** 64n;
}

/**
 * Copies a JSON object, and fails for any value that `JSON.stringify` or a home would change.
 *
 * A field that is `undefined` counts as absent.
 */
export function exactJson(content: unknown): Record<string, unknown> {
  if (!isRecord(content)) throw invalid("content must be a JSON object", "not_json");
  function check(this: Record<string, unknown>, key: string, converted: unknown) {
    const value = this[key];
    if (Number.isFinite(value) && isLarge(value)) {
      const what = `JavaScript rounds the number "${key}", which is above 2^53`;
      throw invalid(`${what}; pass its digits to JSON.rawJSON`, "unsafe_number");
    }
    if (JSON.isRawJSON(value) && isRounded(value.rawJSON)) {
      const what = `the home rounds the number "${key}", which does not fit into 64 bits`;
      throw invalid(`${what}; store it as a string`, "unsafe_number");
    }
    const fits =
      typeof value === "object"
        ? Array.isArray(value) || /Object]|Null]/.test(Object.prototype.toString.call(value))
        : value === undefined
          ? !Array.isArray(this)
          : typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
    if (!fits || converted !== value) throw invalid(`"${key}" is not a JSON value`, "not_json");
    return value;
  }
  return parseExactly(JSON.stringify(content, check), record, "content");
}
