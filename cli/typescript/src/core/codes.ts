// The recovery code (`docs/identity.md`) and the pairing code (`docs/sign-in-protocol.md`).

import type { DeviceKey } from "../api/accounts.ts";
import { concat, derive, hex, random, unhex } from "./bytes.ts";
import { invalid } from "./shape.ts";
import { deviceId, keyFromSeed } from "./statement.ts";

const CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const ENTROPY_BYTES = 17;

export function recoveryCode(entropy: Uint8Array = random(ENTROPY_BYTES)): string {
  const check = derive("quorate/recovery-code/check/1", entropy).slice(0, 3);
  const digits = BigInt(`0x${hex(concat(entropy, check))}`).toString(32);
  const code = Array.from(digits.padStart(32, "0"), (digit) => CROCKFORD[parseInt(digit, 32)]);
  return code.join("").replace(/.{4}(?!$)/g, "$&-");
}

/** Derives the key of a code as a person typed it. Throws `recovery_code_mistyped`. */
export async function recoveryKey(typed: string): Promise<DeviceKey> {
  const code = typed.toUpperCase().replace(/[\s-]/g, "").replace(/O/g, "0").replace(/[IL]/g, "1");
  const digit = (char: string) => BigInt(Math.max(0, CROCKFORD.indexOf(char)));
  const number = [...code.slice(0, 32)].reduce((sum, char) => sum * 32n + digit(char), 0n);
  const entropy = unhex(number.toString(16).padStart(40, "0")).slice(0, ENTROPY_BYTES);
  if (recoveryCode(entropy).replaceAll("-", "") !== code) {
    throw invalid(
      "the recovery code is incomplete or has a typing error",
      "recovery_code_mistyped",
    );
  }
  return keyFromSeed(derive("quorate/recovery-code/key/1", entropy));
}

export const pairingCommitment = (publicKey: string, nonce: string) =>
  hex(derive("quorate/pairing/commitment/1", unhex(deviceId(publicKey) + nonce)));

export function pairingCode(
  account: string,
  publicKey: string,
  nonce: string,
  approverNonce: string,
): string {
  const digest = derive(
    "quorate/pairing/code/1",
    unhex(account + deviceId(publicKey) + nonce + approverNonce),
  );
  const digits = (BigInt(`0x${hex(digest.slice(0, 8))}`) % 10n ** 8n).toString().padStart(8, "0");
  return `${digits.slice(0, 4)} ${digits.slice(4)}`;
}

export const pairingLink = (account: string, device: string) =>
  `quorate-pair:1:${account}:${device}`;
