// Computes a deletion's level from the custodians' attestations (`docs/grants.md`).
//
// It covers the deletions that this device has signed. So it needs no signature
// of the home, which only shows third parties that the statement was accepted.

import { codec } from "./bytes.ts";
import { type Policy, policyShape, without } from "./policy.ts";
import * as s from "./shape.ts";
import { type Trust, signedByPresentKeys } from "./trust.ts";

export const CLOCK_AHEAD_MS_MAX = 2 * 60_000;
export const PENDING_MS = 24 * 3_600_000;
/** Added to the epoch of an admin key, so that one number names any key's epoch. */
const ADMIN = 2 ** 32;

const u32: s.Shape<number> = (value, path) => {
  if (s.count(value, path) >= 2 ** 32) throw s.malformed(`${path} is not an epoch`);
  return value as number;
};
const keyEpoch: s.Shape<number> = (value, path) =>
  s.isRecord(value) ? ADMIN + u32(value.admin, path) : u32(value, path);
const keyId = s.hexOf(16);

const keyShape = s.object({
  epoch: keyEpoch,
  key_id: keyId,
  policy: policyShape,
  other_splits: s.list(s.object({ policy: policyShape, holders: s.list(s.name, 64) }), 32),
});
export const attestationShape = s.object({
  custodian: s.name,
  chat: s.id,
  epoch: keyEpoch,
  key_id: keyId,
  policy: s.optional(s.id),
  earlier: s.list(s.id),
  dealt_into: s.list(s.id),
  entry: s.count,
  time_ms: s.count,
  purged: s.flag,
  remaining: s.object({
    of_epoch: s.list(keyId),
    has_more: s.flag,
    first_epochs: s.optional(s.list(u32)),
    oldest_ms: s.optional(s.count),
  }),
  signature: s.hexOf(64),
});
const chatAttestationShape = s.object({
  custodian: s.name,
  home: s.name,
  chat: s.id,
  time_ms: s.count,
  first_epochs: s.optional(s.list(u32)),
  oldest_ms: s.optional(s.count),
  signature: s.hexOf(64),
});
export const reportShape = s.object({
  recorded_ms: s.count,
  kept_by_others: s.flag,
  admins_until_ms: s.optional(s.count),
  pending_until_ms: s.optional(s.count),
  cancelled_ms: s.optional(s.count),
  waits_for: s.list(s.text()),
  keys: s.list(keyShape, 2048),
});
export const proofShape = s.object({
  deletion: reportShape,
  attestations: s.list(attestationShape, 16_384),
  chat_attestations: s.optional(s.list(chatAttestationShape, 64)),
});

type Key = s.Of<typeof keyShape>;
export type Attestation = s.Of<typeof attestationShape>;
/** Says which keys of a chat a custodian holds at present. */
export type ChatAttestation = s.Of<typeof chatAttestationShape>;
export interface Proof {
  deletion: s.Of<typeof reportShape>;
  attestations: Attestation[];
  chat_attestations?: ChatAttestation[] | undefined;
}
/** What an attestation of either kind says about the chat's remaining keys. */
type Holdings = Pick<ChatAttestation, "custodian" | "time_ms" | "first_epochs" | "oldest_ms">;

/** What the device has signed. */
export interface SignedDeletion {
  home?: string;
  chat: string;
  what?: string;
  epochs: readonly (readonly [epoch: number, round: number])[];
  at_ms: number;
  pending?: boolean;
}

/** Whether a deletion ends whole epochs, instead of replacing their keys. */
export const endsEpochs = ({ what }: { what?: string }) => what === "clear" || what === "chat";

export interface Verdict {
  level: "hidden" | "unreadable" | "purged";
  /** For each holder of a share: one attestation for each of its keys, or none while one is missing. */
  holders: Map<string, Attestation[] | undefined>;
  /** For a proven `clear`: no key of messages or files from before this time can be opened. */
  clearedBeforeMs: number | undefined;
}

export function attestationBytes(deployment: string, a: Omit<Attestation, "signature">) {
  const { flag, id, integer, list, optional } = codec;
  const { of_epoch, has_more, first_epochs, oldest_ms } = a.remaining;
  return codec.signed(
    "quorate/erasure/1",
    id(deployment),
    codec.text(a.custodian),
    id(a.chat),
    flag(a.epoch >= ADMIN),
    integer(a.epoch % ADMIN),
    id(a.key_id),
    optional(a.policy, id),
    list(a.earlier.map(id)),
    list(a.dealt_into.map(id)),
    integer(a.entry),
    integer(a.time_ms),
    flag(a.purged),
    list(of_epoch.map(id)),
    flag(has_more),
    optional(first_epochs?.map(integer), list),
    optional(oldest_ms, integer),
  );
}

export function chatAttestationBytes(deployment: string, a: Omit<ChatAttestation, "signature">) {
  const { id, integer, list, optional, text } = codec;
  return codec.signed(
    "quorate/chat-keys/1",
    id(deployment),
    text(a.custodian),
    text(a.home),
    id(a.chat),
    integer(a.time_ms),
    optional(a.first_epochs?.map(integer), list),
    optional(a.oldest_ms, integer),
  );
}

const ofKey = (all: readonly Attestation[], key: Key) => all.filter((a) => a.key_id === key.key_id);
const signers = (all: readonly { custodian: string }[]) => all.map((a) => a.custodian);

/** Returns who may hold shares of a key, also after the moves that attestations name. */
function spread(key: Key, attestations: readonly Attestation[]) {
  const splits = key.other_splits.map((split) => ({ ...split }));
  const reached = new Set(key.policy.custodians);
  for (const _ of splits) {
    const followed = attestations.filter((a) => reached.has(a.custodian));
    const named = followed.flatMap((a) => [a.policy, ...a.dealt_into]);
    for (const split of splits.filter(({ policy }) => named.includes(policy.id))) {
      split.holders = split.policy.custodians;
      for (const name of split.holders) reached.add(name);
    }
  }
  const holders = [...new Set([...key.policy.custodians, ...splits.flatMap((x) => x.holders)])];
  const opens = (set: string[]) =>
    key.policy.opens(set) ||
    splits.some((split) => split.policy.opens(set.filter((name) => split.holders.includes(name))));
  return { holders, opens, remaining: without(holders, signers(attestations)) };
}

class Judge {
  readonly #known: readonly Policy[];
  readonly #signed: SignedDeletion;
  readonly #epochs: readonly number[];
  readonly #keys: readonly Key[];
  /** Custodians destroy nothing for the statement before this time. */
  readonly #earliestMs: number;
  /** A key that was made from this time on is newer than the deletion. */
  readonly #newMs: number;
  /** The attestations of the chat from after the statement. Empty unless that ends epochs. */
  readonly #ofChat: readonly Holdings[];

  constructor(
    known: readonly Policy[],
    signed: SignedDeletion,
    report: Proof["deletion"],
    ofChat: readonly ChatAttestation[],
  ) {
    this.#known = known;
    this.#signed = signed;
    this.#epochs = signed.epochs.map(([epoch]) => epoch);
    this.#keys = report.keys;
    this.#earliestMs = signed.at_ms + (signed.pending ? PENDING_MS : 0) - CLOCK_AHEAD_MS_MAX;
    this.#newMs = Math.max(Math.min(report.recorded_ms, signed.at_ms), this.#earliestMs);
    this.#ofChat = ofChat.filter(
      (a) => a.home === signed.home && a.chat === signed.chat && a.time_ms >= this.#earliestMs,
    );
  }

  /** Whether the statement permits destroying the keys of `epoch`. */
  #covers(epoch: number): boolean {
    if (this.#signed.what === "clear") return epoch % ADMIN <= (this.#epochs.at(-1) ?? -1);
    return this.#signed.what === "chat" || this.#epochs.includes(epoch);
  }

  /** Whether an attestation is about a reported key, and agrees with the report. */
  fits(a: Attestation): boolean {
    const key = this.#keys.find(({ key_id }) => key_id === a.key_id);
    if (!key || a.chat !== this.#signed.chat || a.epoch !== key.epoch) return false;
    const reported = [key, ...key.other_splits].map(({ policy }) => policy.id);
    return [a.policy, ...a.earlier, ...a.dealt_into].every((id) => !id || reported.includes(id));
  }

  /** Whether the custodian still holds a key from before the deletion that the report lacks. */
  #holdsUnreported({ epoch, remaining: { of_epoch, has_more } }: Attestation): boolean {
    if (epoch >= ADMIN) return false;
    const isNew = (id = "0") => parseInt(id.slice(0, 12), 16) >= this.#newMs;
    const isListed = (id: string) => this.#keys.some((k) => k.key_id === id && k.epoch === epoch);
    return (
      of_epoch.some((id) => !isNew(id) && !isListed(id)) || (has_more && !isNew(of_epoch.at(-1)))
    );
  }

  judge(all: readonly Attestation[]): Verdict {
    const claimed = this.#judgeReported(all);
    const holders = all.filter((a) => this.#holdsUnreported(a));
    if (claimed.level === "hidden" || holders.length === 0) return claimed;
    const inEpoch = (epoch: number) => signers(holders.filter((a) => a.epoch === epoch));
    const unreplaced = this.#keys.filter((key) => {
      const { opens, remaining } = spread(key, ofKey(all, key));
      return opens([...remaining, ...inEpoch(key.epoch)]);
    });
    // An edit has already replaced the keys of former revisions. At least one named epoch must pass.
    let earlier = unreplaced.map((key) => key.epoch);
    const passes = ({ epoch }: Key) => this.#epochs.includes(epoch) && !earlier.includes(epoch);
    if (endsEpochs(this.#signed) || !this.#keys.some(passes)) earlier = [];
    return this.#judgeReported(
      all.filter((a) => earlier.includes(a.epoch) || !inEpoch(a.epoch).includes(a.custodian)),
    );
  }

  #judgeReported(all: readonly Attestation[]): Verdict {
    const holders: Verdict["holders"] = new Map();
    // Custodians also attest a key id that they never had, which a home could invent.
    const held = all.filter((a) => a.policy && this.#covers(a.epoch));
    const named = endsEpochs(this.#signed) ? [] : this.#epochs;
    // A timer may have destroyed the keys earlier, and the home forgets them after a year.
    const hasKeys = this.#keys.length > 0;
    const isChatAttested = this.#ofChat.length > 0 && (held.length > 0 || !hasKeys);
    let isUnreadable =
      named.every((epoch) => held.some((a) => a.epoch === epoch)) &&
      (isChatAttested || held.some((a) => a.time_ms >= this.#earliestMs));
    for (const key of this.#keys) {
      const attestations = ofKey(all, key);
      const had = signers(attestations.filter((a) => a.policy));
      const isCredible = this.#known.some(
        (policy) => policy.id === key.policy.id || !policy.opens(without(policy.custodians, had)),
      );
      const shares = spread(key, attestations);
      isUnreadable &&= isCredible && !shares.opens(shares.remaining);
      for (const name of shares.holders) {
        const own = attestations.findLast((a) => a.custodian === name);
        const before = holders.has(name) ? holders.get(name) : [];
        holders.set(name, own && before && [...before, own]);
      }
    }
    let isPurged = hasKeys && [...holders.values()].every((own) => own?.every((a) => a.purged));
    let clearedBeforeMs: number | undefined;
    if (endsEpochs(this.#signed)) {
      const { what, at_ms } = this.#signed;
      // The home could leave an epoch out of its report. A custodian cannot search a huge chat.
      const recent = all
        .filter((a) => a.time_ms >= this.#earliestMs)
        .map((a): Holdings => ({ ...a, ...a.remaining }))
        .concat(this.#ofChat);
      // The home proposes the last epoch of a `clear`, so the age of the remaining keys counts, too.
      const beforeMs = (a: Holdings) => Math.min(a.oldest_ms ?? at_ms, a.time_ms, at_ms);
      const counting = recent
        .filter((a) => !a.first_epochs?.some((epoch) => this.#covers(epoch)))
        .filter((a) =>
          what === "clear" ? beforeMs(a) >= at_ms - CLOCK_AHEAD_MS_MAX : a.oldest_ms === undefined,
        )
        .sort((a, b) => beforeMs(b) - beforeMs(a));
      const spreads = this.#keys.map((key) => spread(key, ofKey(all, key)));
      const cleared = [...new Set(signers(counting))];
      // During a move, the unlisted epochs may be only at the new custodians.
      const present = this.#known[0]!;
      const blocks = (names: string[]) => {
        const isBlocked = (policy: Policy) => !policy.opens(without(policy.custodians, names));
        // Without a key, nothing shows under which policy the chat was kept.
        const blocksKeys = hasKeys
          ? spreads.some((key) => !key.opens(without(key.holders, names)))
          : this.#known.every(isBlocked);
        return blocksKeys && isBlocked(present);
      };
      const last = cleared.find((_, n) => blocks(cleared.slice(0, n + 1)));
      const latest = counting.find((a) => a.custodian === last);
      isUnreadable &&= latest !== undefined;
      isPurged &&= signers(recent).every((name) => cleared.includes(name));
      if (isUnreadable && latest && what === "clear") clearedBeforeMs = beforeMs(latest);
    }
    const level = !isUnreadable ? "hidden" : isPurged ? "purged" : "unreadable";
    return { level, holders, clearedBeforeMs };
  }
}

/** Ignores the level that the home reports, and every attestation that fails a check. */
export async function judgeProof(
  trust: Trust,
  signed: SignedDeletion,
  proof: Proof,
): Promise<Verdict> {
  const bytesOf = (a: Attestation) => attestationBytes(trust.deployment, a);
  const valid = await signedByPresentKeys(trust, proof.attestations, bytesOf);
  const given = (endsEpochs(signed) && proof.chat_attestations) || [];
  const chatBytesOf = (a: ChatAttestation) => chatAttestationBytes(trust.deployment, a);
  const ofChat = given.length > 0 ? await signedByPresentKeys(trust, given, chatBytesOf) : [];
  const judge = new Judge(trust.policies, signed, proof.deletion, ofChat);
  const usable = valid.filter((a) => judge.fits(a));
  const verdict = judge.judge(usable);
  if (verdict.level !== "hidden") return verdict;
  // One custodian must not be able to add holders by claiming a move.
  const others = (name: string) => judge.judge(usable.filter((a) => a.custodian !== name));
  return (
    [...new Set(signers(usable))].map(others).find(({ level }) => level !== "hidden") ?? verdict
  );
}
