// Signs the grants of `docs/grants.md`, and reuses them while they are valid.

import { sha256 } from "@noble/hashes/sha2.js";
import type { DeviceKey } from "../api/accounts.ts";
import type { Dates } from "../api/chats.ts";
import { base64url, hex, random, utf8 } from "../core/bytes.ts";
import { claimOf } from "../core/dates.ts";
import { deviceId, keyFromSeed } from "../core/statement.ts";
import { remember } from "../core/tasks.ts";
import type { Clock } from "./clock.ts";

/** Grants begin in the past, because clocks differ. */
const BACKDATE_S = 60;
const LIFE_S = 600;
/** A grant is not reused in its last seconds. */
const MARGIN_S = 90;
const CACHED_MAX = 1024;

/** What a call needs. */
export interface Access {
  act: "search" | "read" | "write";
  chats: readonly string[];
  /** Only ever an argument of the SDK's caller. No reply of a home may reach it. */
  old?: Dates | undefined;
}

export async function signGrant(key: DeviceKey, claims: object): Promise<string> {
  const header = { alg: "EdDSA", typ: "quorate-grant+jwt", kid: deviceId(key.publicKey) };
  const signed = [header, claims].map((part) => base64url(utf8(JSON.stringify(part)))).join(".");
  return `${signed}.${base64url(await key.sign(utf8(signed)))}`;
}

export interface Grant {
  issuedS: number;
  authorization: Promise<string>;
}

export class Grants {
  readonly #key: DeviceKey;
  readonly #issuer: { iss: string; dep: string; home: string };
  readonly #clock: Clock;
  /** By action, chats and dates. */
  readonly #cached = new Map<string, Grant>();

  constructor(key: DeviceKey, issuer: { iss: string; dep: string; home: string }, clock: Clock) {
    this.#key = key;
    this.#issuer = issuer;
    this.#clock = clock;
  }

  /** Returns a grant for exactly `access`. */
  get({ act, chats, old }: Access, refused?: Grant): Grant {
    const claims = { act: [act], chats, old: claimOf(old) };
    const name = JSON.stringify(claims);
    const nowS = Math.floor(this.#clock.now() / 1000);
    const isFresh = ({ issuedS }: Grant) =>
      issuedS - BACKDATE_S / 2 <= nowS && nowS < issuedS + LIFE_S - MARGIN_S;
    const known = this.#cached.get(name);
    const grant =
      known && known !== refused && isFresh(known)
        ? known
        : { issuedS: nowS, authorization: this.#sign(claims, nowS) };
    return remember(this.#cached, name, grant, CACHED_MAX);
  }

  async #sign(claims: object, nowS: number): Promise<string> {
    const secret = random(32);
    const grant = await signGrant(this.#key, {
      ...this.#issuer,
      ...claims,
      nbf: nowS - BACKDATE_S,
      exp: nowS + LIFE_S,
      secret_sha256: hex(sha256(secret)),
      secret_public: (await keyFromSeed(secret)).publicKey,
    });
    return `Bearer ${grant}~${hex(secret)}`;
  }
}
