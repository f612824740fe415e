// The trust file, and whether enough custodians have signed for a statement.

import type { Custodian, Outcome } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { type Bytes, codec, unhex } from "./bytes.ts";
import { policyShape, without } from "./policy.ts";
import * as s from "./shape.ts";
import { verify } from "./statement.ts";

const company = { name: s.name, entity: s.text(), jurisdiction: s.text() };
const urls = s.optional(s.list(s.text()));
const pem = s.optional(s.text(64 << 10));

export const periodShape = s.object({
  custodian: s.name,
  number: s.count,
  log_key: s.key,
  identity_key: s.key,
  until_ms: s.count,
  charter_revision: s.count,
});

const custodianShape = s.object({
  ...company,
  identity_key: s.key,
  founding_key: s.key,
  period: s.optional(periodShape),
  /** Whether this device has seen an early end of `period`. */
  ended: s.optional(s.flag),
  endorses: s.flag,
  lost: s.optional(s.flag),
});

const trustShape = s.object({
  format: s.count,
  deployment: s.hexOf(16),
  charter: s.object({ revision: s.count, hash: s.id, ancestors: s.list(s.id) }),
  /** This version signs only statements of level 3, which every deployment has. */
  level: s.count,
  homes: s.list(
    s.object({ ...company, service_name: s.optional(s.text()), urls, ca_pem: pem }),
    16,
  ),
  custodians: s.list(custodianShape),
  policies: s.list(s.object({ canonical: policyShape, text: s.text() })),
  authorities: s.list(s.object({ ...company, sign_in_urls: urls, ca_pem: pem })),
});

/** Checks a trust file. `policy` is the present policy; `policies` also has the former ones. */
export function readTrust(given: string | object) {
  try {
    const json = typeof given === "string" ? given : JSON.stringify(given);
    const file = s.parse(json, trustShape, "trust");
    const policy = file.policies[0];
    if (file.format !== 1 || file.homes.length === 0 || !policy)
      throw new Error("it needs format 1, home and policy");
    const policies = file.policies.map((each) => each.canonical);
    return { ...file, json, policy, policies, namedPolicies: file.policies };
  } catch (cause) {
    throw new QuorateError("invalid", "trust", "the trust file is invalid", {
      nextStep: "pass the content of the file that `quorate trust export` of 0.2.0 or later writes",
      cause,
    });
  }
}
export type Trust = ReturnType<typeof readTrust> & {
  /** Asks the homes for news, and changes this object. Unless `isNeeded`, only once a day. */
  update?(isNeeded: boolean): Promise<void>;
};

/** Returns a custodian's period if it counts. Homes correct other clocks, so this uses the device's. */
export function presentPeriod(trust: Trust, name: string, nowMs = Date.now()) {
  const { period, ended } = trust.custodians.find((each) => each.name === name) ?? {};
  if (!period || ended || period.until_ms <= nowMs) return undefined;
  // Otherwise a home could show new periods, and hide a revision for ever.
  return period.charter_revision <= trust.charter.revision ? period : undefined;
}

/** Returns the items that a present log key has signed. Any other item makes it ask for news. */
export async function signedByPresentKeys<T extends { custodian: string; signature: string }>(
  trust: Trust,
  items: readonly T[],
  bytesOf: (item: T) => Bytes,
): Promise<T[]> {
  const check = async () => {
    const valid: T[] = [];
    for (const item of items) {
      const key = presentPeriod(trust, item.custodian)?.log_key;
      if (key && (await verify(key, bytesOf(item), item.signature))) valid.push(item);
    }
    return valid;
  };
  const { custodians } = trust;
  const valid = await check();
  await trust.update?.(valid.length < items.length);
  return custodians === trust.custodians ? valid : check();
}

export function describeCompany(
  company: Trust["authorities" | "custodians" | "homes"][0],
): Custodian {
  return { name: company.name, jurisdiction: company.jurisdiction, legalEntity: company.entity };
}

/** The end of a chain of statements. */
export interface Tip {
  number: number;
  hash: string;
}
export const tipFields = { number: s.count, hash: s.id };
export type Chain = { account: string } | { chat: string };

const ackShape = s.object({
  ...tipFields,
  /** The hash of an account's revocations and vetoes. Zeros unless its chain was read. */
  restrictions: s.id,
  custodian: s.name,
  entry: s.count,
  time_ms: s.count,
  /** When the custodian knew this to be the account's tip. 0 unless its chain was read. */
  signed_ms: s.count,
  /** The challenge of a retry, if the chat's statement is still in effect at the custodian. */
  challenge: s.optional(s.hexOf(16)),
  signature: s.hexOf(64),
});
export const acksShape = s.list(ackShape, 64);
export type Ack = s.Of<typeof ackShape>;

export function tipBytes(deployment: string, chain: Chain, ack: Omit<Ack, "signature">) {
  const { id, integer, optional, text } = codec;
  return codec.signed(
    "quorate/head/1",
    id(deployment),
    text(ack.custodian),
    ...("account" in chain ? [integer(0), id(chain.account)] : [integer(1), id(chain.chat)]),
    integer(ack.number),
    unhex(ack.hash + ack.restrictions),
    ...[ack.entry, ack.time_ms, ack.signed_ms].map(integer),
    optional(ack.challenge, id),
  );
}

export const validAcks = (trust: Trust, chain: Chain, acks: readonly Ack[]) =>
  signedByPresentKeys(trust, acks, (ack) => tipBytes(trust.deployment, chain, ack));

/** Returns the custodians whose valid signature is among `acks`. */
async function signersOf(trust: Trust, chain: Chain, acks: readonly Ack[]): Promise<string[]> {
  return [...new Set((await validAcks(trust, chain, acks)).map(({ custodian }) => custodian))];
}

/** Returns the custodians that have not signed, and are not lost. */
function missingFrom(trust: Trust, signed: readonly string[]): string[] {
  const lost = trust.custodians.filter((each) => each.lost).map((each) => each.name);
  const all = new Set(trust.policies.flatMap((each) => each.custodians));
  return without([...all], [...signed, ...without(lost, trust.policy.canonical.custodians)]);
}

const opens = (trust: Trust, set: readonly string[]) =>
  trust.policies.some((each) => each.opens(set));

/** Whether the other custodians can open no key. */
export const isBlocking = (trust: Trust, signed: readonly string[]) =>
  !opens(trust, missingFrom(trust, signed));

const ofTip = (acks: readonly Ack[], tip: Tip) =>
  acks.filter(({ number, hash }) => number === tip.number && hash === tip.hash);

/** Returns the latest time at which a blocking set has signed `tip` as the newest, or 0. */
export function signedMsOf(trust: Trust, tip: Tip, verified: readonly Ack[]): number {
  const signed: string[] = [];
  for (const ack of ofTip(verified, tip).sort((a, b) => b.signed_ms - a.signed_ms)) {
    signed.push(ack.custodian);
    if (isBlocking(trust, signed)) return ack.signed_ms;
  }
  return 0;
}

/** Judges the signers of a statement. Returns undefined if its outcome is unknown. */
export function outcomeOf(trust: Trust, signed: string[]): Outcome | undefined {
  if (!isBlocking(trust, signed)) return undefined;
  const missing = missingFrom(trust, signed);
  const survivesOneLiar = signed.every((liar) => !opens(trust, [...missing, liar]));
  return { assurance: survivesOneLiar ? "confirmed" : "in_force", signed, missing };
}

/** Throws unless a blocking set or a quorum has signed any tip of a chat, and so has checked its genesis. */
export async function requireKnown(trust: Trust, chat: string, acks: readonly Ack[], home: string) {
  const signed = await signersOf(trust, { chat }, acks);
  if (isBlocking(trust, signed) || opens(trust, signed)) return;
  const what = `too few custodians confirm that this chat of home ${home} exists`;
  throw new QuorateError("unverified", "chat_unconfirmed", what, {
    nextStep: "try again; if it persists, do not write there, and tell the operator of your home",
    home,
  });
}

/**
 * Throws unless a blocking set of every policy has signed this tip.
 *
 * With `needsQuorum`, the statement must also be known to custodians who can open a key.
 */
export async function requireSigned(
  trust: Trust,
  chain: Chain,
  tip: Tip,
  acks: readonly Ack[],
  needsQuorum: boolean,
): Promise<Outcome> {
  const signed = await signersOf(trust, chain, ofTip(acks, tip));
  const outcome = outcomeOf(trust, signed);
  if (outcome && (!needsQuorum || opens(trust, signed))) return outcome;
  const who = signed.length > 0 ? `only ${signed.join(", ")}` : "no custodian";
  throw new QuorateError("unverified", "statement_not_done", `${who} signed the statement`, {
    nextStep: "try again; if it persists, check this device's clock, and update the app",
  });
}
