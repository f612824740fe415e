import assert from "node:assert/strict";
import { test } from "node:test";
import { hex } from "../../src/core/bytes.ts";
import { canonical as spell } from "../../src/core/payload.ts";
import { policyShape } from "../../src/core/policy.ts";
import {
  type Attestation,
  type ChatAttestation,
  type Proof,
  attestationBytes,
  chatAttestationBytes,
  judgeProof,
} from "../../src/core/proof.ts";
import { statementHash } from "../../src/core/statement.ts";
import {
  CHAT,
  DEPLOYMENT,
  NAMES,
  OTHER,
  canonical,
  logKey,
  sessionAt,
  trust,
} from "./fake-home.ts";

const AT_MS = 1_800_000_000_000;
const keyAt = (ms: number) => ms.toString(16).padStart(12, "0").padEnd(32, "0");
const [OLD, OLDER, NEW] = [keyAt(AT_MS - 3_600_000), keyAt(AT_MS - 7_200_000), keyAt(AT_MS + 1)];
const policyOf = (threshold: number, names: string[]) =>
  policyShape(canonical(threshold, names), "policy");
const POLICY = policyOf(2, NAMES);
const KEY: Proof["deletion"]["keys"][0] = {
  epoch: 4,
  key_id: OLD,
  policy: POLICY,
  other_splits: [],
};
const holding = (...of_epoch: string[]) => ({
  remaining: { of_epoch, has_more: false, first_epochs: [4], oldest_ms: undefined },
});

async function attest(
  custodian: string,
  fields: Partial<Attestation> = {},
  signer = custodian,
): Promise<Attestation> {
  const about = {
    custodian,
    chat: CHAT,
    epoch: 4,
    key_id: OLD,
    policy: POLICY.id,
    earlier: [],
    dealt_into: [],
  };
  const a = { ...about, entry: 1, time_ms: AT_MS + 5, purged: false, ...holding(NEW), ...fields };
  return {
    ...a,
    signature: hex(await (await logKey(signer)).sign(attestationBytes(DEPLOYMENT, a))),
  };
}
const all = (fields: Partial<Attestation> = {}, names = NAMES) =>
  names.map((name) => attest(name, fields));

async function verdictOf(
  attestations: Promise<Attestation>[],
  keys = [KEY],
  epochs = [4],
  what = "own",
  policies = trust.policies,
  ofChat: Promise<ChatAttestation>[] = [],
) {
  const deletion = { recorded_ms: AT_MS, keys } as Proof["deletion"];
  const proof = {
    deletion,
    attestations: await Promise.all(attestations),
    chat_attestations: await Promise.all(ofChat),
  };
  const signed = {
    home: "ae",
    chat: CHAT,
    what,
    epochs: epochs.map((epoch) => [epoch, 1] as const),
    at_ms: AT_MS,
  };
  return judgeProof({ ...trust, policies }, signed, proof);
}
const levelOf = async (...args: Parameters<typeof verdictOf>) => (await verdictOf(...args)).level;

test("the level follows the attestations", async () => {
  assert.equal(await levelOf([], []), "hidden");
  assert.equal(await levelOf(all({}, ["ch", "ch"])), "hidden");
  assert.equal(await levelOf(all({}, ["ch", "is"])), "unreadable");
  assert.equal(await levelOf(all({ purged: true }, ["ch", "is"])), "unreadable");
  assert.equal(await levelOf(all({ purged: true })), "purged");
});

test("attestations of something else prove nothing", async () => {
  assert.equal(await levelOf(NAMES.map((name) => attest(name, {}, "nz"))), "hidden");
  const others: Partial<Attestation>[] = [
    { chat: OTHER },
    { epoch: 5 },
    { policy: OTHER },
    { policy: undefined },
    { time_ms: AT_MS - 3_600_000 },
  ];
  for (const fields of others)
    assert.equal(await levelOf(all(fields)), "hidden", Object.keys(fields)[0]);
  assert.equal(await levelOf(all(), [KEY], [4, 5]), "hidden");
});

test("a home cannot report a decoy key, or a policy of its own", async () => {
  assert.equal(await levelOf(all(holding(OLDER, NEW))), "hidden");
  assert.equal(
    await levelOf(
      all({ remaining: { ...holding().remaining, has_more: true, first_epochs: undefined } }),
    ),
    "hidden",
  );
  const policy = policyOf(1, ["ch"]);
  assert.equal(await levelOf(all({ policy: policy.id }, ["ch"]), [{ ...KEY, policy }]), "hidden");
});

test("a cleared or deleted chat is unreadable only if no epoch that it covers has a key", async () => {
  const left = (...first_epochs: number[]) =>
    all({ remaining: { ...holding().remaining, first_epochs } });
  assert.equal(await levelOf(left(), [KEY], [], "chat"), "unreadable");
  assert.equal(await levelOf(left(9), [KEY], [], "chat"), "hidden");
  const unsearched = (oldest_ms: number | undefined) =>
    all({ remaining: { ...holding().remaining, first_epochs: undefined, oldest_ms } });
  assert.equal(await levelOf(unsearched(undefined), [KEY], [], "chat"), "unreadable");
  assert.equal(await levelOf(unsearched(1), [KEY], [], "chat"), "hidden");
  assert.equal(await levelOf(left(9), [KEY], [6], "clear"), "unreadable");
  assert.equal(await levelOf(left(2, 9), [KEY], [6], "clear"), "hidden");
  assert.equal(await levelOf(left(), [KEY], [3], "clear"), "hidden");
  assert.equal(await levelOf([], [], [], "chat"), "hidden");
});

test("a home cannot prove a clear whose last epoch is too early", async () => {
  const [old, earliest, fresh] = [AT_MS - 120_001, AT_MS - 120_000, AT_MS + 1];
  const cases: [madeMs: number[], beforeMs: number | undefined][] = [
    [[old, old, old], undefined],
    [[old, old, fresh], undefined],
    [[fresh, fresh, fresh], AT_MS],
    [[old, fresh, fresh], AT_MS],
    [[old, earliest, fresh], earliest],
  ];
  for (const [madeMs, beforeMs] of cases) {
    for (const first_epochs of [[5], undefined]) {
      const attestations = NAMES.map((name, n) =>
        attest(name, { remaining: { ...holding().remaining, first_epochs, oldest_ms: madeMs[n] } }),
      );
      const { level, clearedBeforeMs } = await verdictOf(attestations, [KEY], [4], "clear");
      assert.deepEqual([level, clearedBeforeMs], [beforeMs ? "unreadable" : "hidden", beforeMs]);
    }
  }
});

test("a proof about unlisted epochs must block the present policy", async () => {
  // The home reports a key under the former policy, and the later history is at other custodians.
  const none = all({ remaining: { ...holding().remaining, first_epochs: [] } });
  const policies = [policyOf(2, ["ch", "nz", "uy"]), POLICY];
  for (const what of ["clear", "chat"]) {
    assert.equal(await levelOf(none, [KEY], [4], what, policies), "hidden");
    assert.equal(await levelOf(none, [KEY], [4], what), "unreadable");
  }
});

/** Attests that these custodians hold no key of the chat, just after the statement. */
const emptyAt = (names: string[], fields: Partial<ChatAttestation> = {}) =>
  names.map(async (custodian) => {
    const about = { custodian, home: "ae", chat: CHAT, time_ms: AT_MS + 5 };
    const a = { ...about, first_epochs: [], oldest_ms: undefined, ...fields };
    const signature = await (await logKey(custodian)).sign(chatAttestationBytes(DEPLOYMENT, a));
    return { ...a, signature: hex(signature) };
  });
const expired = (names = NAMES) => all({ time_ms: AT_MS - 3_600_000, ...holding() }, names);

test("attestations of the chat prove its end after a timer has destroyed its keys", async () => {
  for (const what of ["clear", "chat"]) {
    for (const [attesting, level] of [
      [0, "hidden"],
      [1, "hidden"],
      [2, "unreadable"],
    ] as const) {
      const ofChat = emptyAt(NAMES.slice(0, attesting));
      assert.equal(await levelOf(expired(), [KEY], [4], what, undefined, ofChat), level);
      assert.equal(await levelOf([], [], [4], what, undefined, ofChat), level);
    }
  }
});

test("forged or replayed attestations of the chat prove nothing", async () => {
  const faults: Partial<ChatAttestation>[] = [
    { chat: OTHER },
    { home: "us" },
    { time_ms: AT_MS - 3_600_000 },
    { custodian: "ch" },
    { first_epochs: [4] },
    { first_epochs: [5], oldest_ms: AT_MS - 3_600_000 },
  ];
  const forged = emptyAt(NAMES, { oldest_ms: 1 }).map(async (a) => ({
    ...(await a),
    oldest_ms: undefined,
  }));
  const empty = emptyAt(NAMES);
  for (const what of ["clear", "chat"]) {
    for (const ofChat of [forged, ...faults.map((fields) => emptyAt(NAMES, fields))])
      assert.equal(await levelOf(expired(), [KEY], [4], what, undefined, ofChat), "hidden");
    assert.equal(await levelOf(expired(["ch"]), [KEY], [4], what, undefined, empty), "hidden");
  }
  assert.equal(await levelOf(expired(), [KEY], [4], "own", undefined, empty), "hidden");
});

test("a custodian that joined later completes the proof of a whole chat", async () => {
  const none = all({ remaining: { ...holding().remaining, first_epochs: [] } });
  const policies = [policyOf(2, ["ch", "nz", "uy"]), POLICY];
  assert.equal(await levelOf(none, [KEY], [4], "clear", policies, emptyAt(["nz"])), "unreadable");
  assert.equal(await levelOf([], [], [4], "clear", policies, emptyAt(["ch", "nz"])), "hidden");
});

test("the epoch of a former revision may keep the key that its edit made", async () => {
  const former = { epoch: 3, key_id: keyAt(1) };
  const attestations = [...all(), ...all({ ...former, ...holding(OLDER) })];
  assert.equal(await levelOf(attestations, [KEY, { ...KEY, ...former }], [3, 4]), "unreadable");
});

test("a move adds holders, unless only one custodian claims it", async () => {
  const policy = policyOf(1, ["nz"]);
  const [keys, moved] = [
    [{ ...KEY, other_splits: [{ policy, holders: [] }] }],
    { dealt_into: [policy.id] },
  ];
  assert.equal(await levelOf(all(moved), keys), "hidden");
  assert.equal(
    await levelOf([...all(moved), attest("nz", { policy: policy.id })], keys),
    "unreadable",
  );
  assert.equal(await levelOf([...all({}, ["ch", "is"]), attest("sg", moved)], keys), "unreadable");
});

test("a new session checks a proof against the stored statement", async () => {
  const keys = [{ ...KEY, policy: canonical(2, NAMES) }];
  const deletion = { recorded_ms: AT_MS, kept_by_others: false, waits_for: [], keys };
  const attestations = await Promise.all(all());
  const { me, asked } = await sessionAt(() => ({ deletion, attestations }));
  for (const [epoch, level] of [
    [4, "unreadable"],
    [5, "hidden"],
  ] as const) {
    const stored = spell({
      home: "ae",
      chat: CHAT,
      what: "own",
      epochs: [[epoch, 1]],
      at_ms: AT_MS,
    });
    assert.equal((await me.deletion(stored)).level, level);
    assert.equal(asked.at(-1)!.path, `/v1/chats/${CHAT}/deletions/${statementHash(stored)}/proof`);
  }
});
