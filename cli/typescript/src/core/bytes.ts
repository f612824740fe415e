import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex, concatBytes, hexToBytes } from "@noble/hashes/utils.js";

export type Bytes = Uint8Array<ArrayBuffer>;

export const hex = bytesToHex;
export const unhex = hexToBytes as (text: string) => Bytes;
export const concat = concatBytes as (...parts: Uint8Array[]) => Bytes;

const encoder = new TextEncoder();
export const utf8 = (text: string) => encoder.encode(text) as Bytes;
export const random = (length: number): Bytes => crypto.getRandomValues(new Uint8Array(length));

export function base64url(bytes: Uint8Array): string {
  const binary = Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
  return btoa(binary).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** BLAKE3's `derive_key`. */
export const derive = (label: string, ...parts: Uint8Array[]) =>
  blake3(concat(...parts), { context: utf8(label) }) as Bytes;

/** Makes an idempotency key that sorts by time. */
export const newKey = (): string => Date.now().toString(16).padStart(12, "0") + hex(random(10));

/** The parts of the binary encoding in `docs/format.md`. A hash is its bytes alone. */
export const codec = {
  integer(value: number): Bytes {
    if (value <= 250) return Uint8Array.of(value);
    const [tag, length] = value < 2 ** 16 ? [0xfb, 2] : value < 2 ** 32 ? [0xfc, 4] : [0xfd, 8];
    const bytes = new Uint8Array(9).fill(tag);
    new DataView(bytes.buffer).setBigUint64(1, BigInt(value), true);
    return bytes.slice(0, 1 + length);
  },
  flag: (value: boolean): Bytes => Uint8Array.of(value ? 1 : 0),
  id: (id: string): Bytes => concat(codec.integer(id.length / 2), unhex(id)),
  text: (text: string): Bytes => concat(codec.integer(utf8(text).length), utf8(text)),
  list: (items: Uint8Array[]): Bytes => concat(codec.integer(items.length), ...items),
  optional: <T>(value: T | undefined, encode: (value: T) => Bytes): Bytes =>
    value === undefined ? codec.flag(false) : concat(codec.flag(true), encode(value)),
  /** Returns what a custodian signs: label ‖ 00 ‖ codec(1, fields). */
  signed: (label: string, ...fields: Uint8Array[]): Bytes =>
    concat(utf8(label), Uint8Array.of(0, 1), ...fields),
};
