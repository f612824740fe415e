// Follows revisions of the charter and key periods, by the rules in `docs/api/trust.md`.

import { blake3 } from "@noble/hashes/blake3.js";
import { hex, utf8 } from "./bytes.ts";
import { readPayload } from "./payload.ts";
import * as s from "./shape.ts";
import { signedBytes, statementShape, verify } from "./statement.ts";
import { type Trust, periodShape, readTrust } from "./trust.ts";

export const ENDORSEMENT = "quorate/charter-endorsement/1";
export const KEY_PERIOD = "quorate/key-period/1";
export const KEY_END = "quorate/key-end/1";

const statements = s.list(s.anything);
export const newsShape = s.object({
  revisions: s.list(s.object({ text: s.text(512 << 10), endorsements: statements }), 16),
  next: s.optional(s.count),
  periods: statements,
  ends: statements,
});
export type News = s.Of<typeof newsShape>;

type Known = Trust["custodians"][0];
const signers = (own: Known) => [own.identity_key, own.founding_key];
const areSame = (a: string[], b: string[]) => a.toSorted().join() === b.toSorted().join();

/** Reads the first statement that names exactly these signers, if it is valid. */
async function readSigned<T>(
  trust: Trust,
  all: unknown[],
  label: string,
  keys: string[],
  shape: s.Shape<T>,
): Promise<T | undefined> {
  for (const each of all) {
    try {
      const { payload, signatures } = statementShape(each, label);
      const named = signatures.map(({ key }) => key);
      if (!areSame(named, keys)) continue;
      for (const { key, signature } of signatures)
        if (!(await verify(key, signedBytes(label, trust.deployment, payload), signature)))
          return undefined;
      return readPayload(payload, shape, label);
    } catch {
      // One custodian's malformed statement must not hide the others' news.
    }
  }
  return undefined;
}

const advance = (own: Known, period: Known["period"]): Known =>
  period && period.number > (own.period?.number ?? 0) ? { ...own, period, ended: false } : own;

/** Keeps the higher revision, and each custodian's higher period. Both must be trusted. */
export function merge(a: Trust, b: Trust): Trust {
  if (a.deployment !== b.deployment) return a;
  const [newer, older] = b.charter.revision > a.charter.revision ? [b, a] : [a, b];
  const custodians = newer.custodians.map((listed) => {
    const other = older.custodians.find((each) => areSame(signers(each), signers(listed)));
    const own = advance(listed, other?.period);
    const hasEnded = other?.ended && other.period?.log_key === own.period?.log_key;
    return hasEnded ? { ...own, ended: true } : own;
  });
  return { ...newer, custodians };
}

async function revised(trust: Trust, { text, endorsements }: News["revisions"][0]): Promise<Trust> {
  const hash = hex(blake3(utf8(text)));
  const endorsers: string[] = [];
  for (const own of trust.custodians.filter(({ endorses }) => endorses)) {
    const signed = await readSigned(trust, endorsements, ENDORSEMENT, signers(own), s.record);
    if (signed?.text_hash === hash) endorsers.push(own.name);
  }
  if (!trust.policy.canonical.opens(endorsers)) return trust;
  const next = readTrust(text);
  return next.charter.ancestors.includes(trust.charter.hash) ? merge(trust, next) : trust;
}

/** Takes from `news` what the known custodians have signed, and ignores the rest. */
export async function follow(trust: Trust, news: News): Promise<Trust> {
  for (const offered of news.revisions) trust = await revised(trust, offered).catch(() => trust);
  const renewed = async (own: Known): Promise<Known> => {
    const period = await readSigned(trust, news.periods, KEY_PERIOD, signers(own), periodShape);
    if (period?.custodian === own.name && period.identity_key === own.identity_key)
      own = advance(own, period);
    if (!own.period) return own;
    const key = own.period.log_key;
    const end = await readSigned(trust, news.ends, KEY_END, [key], s.record);
    return end?.custodian === own.name && end.log_key === key ? { ...own, ended: true } : own;
  };
  return { ...trust, custodians: await Promise.all(trust.custodians.map(renewed)) };
}
