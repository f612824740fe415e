import { sha256 } from "@noble/hashes/sha2.js";
import { concat, hex, unhex, utf8 } from "./bytes.ts";
import { type Shape, malformed, matching } from "./shape.ts";

const DEPTH_MAX = 4;

type Rule = string | { threshold: number; members: Rule[] };

/** Which sets of custodians can open a key. */
export interface Policy {
  id: string;
  custodians: string[];
  /** The size of the smallest such set. */
  needed: number;
  opens(custodians: readonly string[]): boolean;
}

function satisfied(rule: Rule, set: readonly string[]): boolean {
  if (typeof rule === "string") return set.includes(rule);
  return rule.members.filter((member) => satisfied(member, set)).length >= rule.threshold;
}

function fewest(rule: Rule): number {
  if (typeof rule === "string") return 1;
  const sizes = rule.members.map(fewest).sort((a, b) => a - b);
  return sizes.slice(0, rule.threshold).reduce((sum, size) => sum + size, 0);
}

/** Reads the canonical form of `docs/format.md`, in hex. */
export const policyShape: Shape<Policy> = (value, path) => {
  const bytes = unhex(matching(/^01([0-9a-f]{2}){1,8192}$/)(value, path));
  const custodians: string[] = [];
  const wrong = () => malformed(`${path} is not a policy`);
  let at = 1;
  const read = (depth: number): Rule => {
    const [kind, size = 0] = [bytes[at++], bytes[at++]];
    if (kind === 0) {
      const name = String.fromCharCode(...bytes.slice(at, at + size));
      at += size + 32;
      custodians.push(name);
      return name;
    }
    const length = bytes[at++] ?? 0;
    if (kind !== 1 || depth >= DEPTH_MAX || size < 1 || size > length) throw wrong();
    return { threshold: size, members: Array.from({ length }, () => read(depth + 1)) };
  };
  const rule = read(0);
  if (at !== bytes.length || custodians.length > 64) throw wrong();
  const id = hex(sha256(concat(utf8("quorate/policy/1\0"), bytes)));
  return { id, custodians, needed: fewest(rule), opens: (set) => satisfied(rule, set) };
};

export const without = (all: readonly string[], some: readonly string[]) =>
  all.filter((name) => !some.includes(name));
