// Ed25519 keys, and the signed statements of `docs/format.md`.

import type { DeviceKey } from "../api/accounts.ts";
import { type Bytes, concat, derive, hex, unhex, utf8 } from "./bytes.ts";
import { canonical } from "./payload.ts";
import { type Of, hexOf, key, list, object, text } from "./shape.ts";

export const ACCOUNT = "quorate/account/1";
export const MEMBERSHIP = "quorate/membership/1";
export const DELETION = "quorate/deletion/1";
export const CANCELLATION = "quorate/cancellation/1";
export const EXPORT = "quorate/export/1";
export const SIGN_IN = "quorate/sign-in/1";

const ED25519 = "ed25519:";
/** The start of a PKCS #8 file with an Ed25519 seed (RFC 8410). */
const PKCS8_PREFIX = "302e020100300506032b657004220420";

export const statementShape = object({
  payload: text(16 << 10),
  signatures: list(object({ key, signature: hexOf(64) }), 16),
});
export type Statement = Of<typeof statementShape>;

export const deviceId = (publicKey: string) => hex(derive("quorate/device-id/1", utf8(publicKey)));
export const accountId = (genesis: string) =>
  hex(derive("quorate/account-genesis/1", utf8(genesis)));
export const chatId = (genesis: string) => hex(derive("quorate/chat-genesis/1", utf8(genesis)));
export const statementHash = (payload: string) =>
  hex(derive("quorate/statement-hash/1", utf8(payload)));

/** Names a chat in an account's chain, which every home can read. */
export const chatTag = (account: string, chat: string) =>
  hex(derive("quorate/chat-tag/1", unhex(account + chat)));

export function keyOf(privateKey: CryptoKey, publicKey: string): DeviceKey {
  const sign = async (bytes: Uint8Array) =>
    new Uint8Array(await crypto.subtle.sign("Ed25519", privateKey, bytes as Bytes));
  return { publicKey, sign };
}

/** Makes a key whose private half cannot be exported. */
export async function generateKey(): Promise<{ privateKey: CryptoKey; publicKey: string }> {
  const pair = (await crypto.subtle.generateKey("Ed25519", false, ["sign"])) as CryptoKeyPair;
  const publicKey =
    ED25519 + hex(new Uint8Array(await crypto.subtle.exportKey("raw", pair.publicKey)));
  return { privateKey: pair.privateKey, publicKey };
}

export async function keyFromSeed(seed: Uint8Array): Promise<DeviceKey> {
  const pkcs8 = concat(unhex(PKCS8_PREFIX), seed);
  const load = (extractable: boolean) =>
    crypto.subtle.importKey("pkcs8", pkcs8, "Ed25519", extractable, ["sign"]);
  // WebCrypto computes the public half only for an export.
  const { x = "" } = await crypto.subtle.exportKey("jwk", await load(true));
  const binary = atob(x.replaceAll("-", "+").replaceAll("_", "/"));
  return keyOf(
    await load(false),
    ED25519 + hex(Uint8Array.from(binary, (char) => char.charCodeAt(0))),
  );
}

/** A key of an unknown algorithm has signed nothing. */
export async function verify(publicKey: string, bytes: Bytes, signature: string): Promise<boolean> {
  if (!/^ed25519:[0-9a-f]{64}$/.test(publicKey)) return false;
  const raw = unhex(publicKey.slice(ED25519.length));
  const key = await crypto.subtle.importKey("raw", raw, "Ed25519", false, ["verify"]);
  return crypto.subtle.verify("Ed25519", key, unhex(signature), bytes);
}

export const signedBytes = (label: string, deployment: string, payload: string) =>
  concat(utf8(`${label}\0`), unhex(deployment), utf8(payload));

/** Signs `fields` with each key. */
export async function signStatement(
  label: string,
  deployment: string,
  fields: object,
  keys: readonly DeviceKey[],
): Promise<Statement> {
  const payload = canonical(fields);
  const bytes = signedBytes(label, deployment, payload);
  const sign = async (key: DeviceKey) => ({
    key: key.publicKey,
    signature: hex(await key.sign(bytes)),
  });
  return { payload, signatures: await Promise.all(keys.map(sign)) };
}
