// The vectors that the Rust tests check, too (`docs/api/vectors.md`).

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { unhex } from "../../src/core/bytes.ts";
import {
  pairingCode,
  pairingCommitment,
  pairingLink,
  recoveryCode,
  recoveryKey,
} from "../../src/core/codes.ts";
import { readGenesis } from "../../src/chats/genesis.ts";
import { canonical, withoutLevel } from "../../src/core/payload.ts";
import {
  SIGN_IN,
  accountId,
  chatId,
  chatTag,
  deviceId,
  keyFromSeed,
  signStatement,
  statementHash,
  verify,
} from "../../src/core/statement.ts";
import {
  attestationBytes,
  attestationShape,
  judgeProof,
  proofShape,
} from "../../src/core/proof.ts";
import { restrictionsHash, restrictionsShape } from "../../src/core/restrictions.ts";
import { acksShape, readTrust, tipBytes } from "../../src/core/trust.ts";
import { signGrant } from "../../src/net/grants.ts";

const load = (name: string) =>
  JSON.parse(
    readFileSync(new URL(`../../../../docs/api/vectors/${name}.json`, import.meta.url), "utf8"),
  );

test("grants", async () => {
  const { device, vectors } = load("grants");
  const key = await keyFromSeed(unhex(device.seed));
  assert.deepEqual([key.publicKey, deviceId(key.publicKey)], [device.public, device.kid]);
  const valid = vectors.filter(({ refused }: any) => !refused);
  assert.ok(valid.length > 0);
  for (const { payload, compact } of valid) assert.equal(await signGrant(key, payload), compact);
});

for (const file of ["statements", "deletions"]) {
  test(file, async () => {
    const { deployment, device, statements } = load(file);
    const key = await keyFromSeed(unhex(device.seed));
    assert.ok(statements.length > 0);
    for (const { name, label, payload, hash, signature, account, chat } of statements) {
      const signed = await signStatement(label, deployment, JSON.parse(payload), [key]);
      assert.deepEqual(signed, { payload, signatures: [{ key: device.public, signature }] }, name);
      assert.equal(statementHash(payload), hash, name);
      if (account) assert.equal(accountId(payload), account, name);
      if (chat) assert.equal(chatId(payload), chat, name);
    }
  });
}

test("levels", () => {
  const { payloads } = load("levels");
  assert.ok(payloads.length > 0);
  for (const { name, payload, json } of payloads) assert.equal(withoutLevel(payload), json, name);
});

test("spelling", () => {
  const vectors = load("spelling");
  for (const { value, payload } of vectors.canonical) assert.equal(canonical(value), payload);
  const reader = { account: "ac".repeat(32), name: "ae", isOwn: true };
  assert.ok(vectors.chats.length > 0);
  for (const { name, payload, client } of vectors.chats) {
    const read = () => readGenesis(reader, chatId(payload), payload);
    if (client === "refuse") assert.throws(read, { code: "malformed_answer" }, name);
    else assert.equal(read().needsUpdate ? "update" : "use", client, name);
  }
});

test("restrictions, and a chat's tag", () => {
  const { restrictions, statements } = load("statements");
  assert.ok(restrictions.length > 0);
  for (const { set, hash } of restrictions)
    assert.equal(restrictionsHash(restrictionsShape(set, "set")), hash);
  const { payload } = statements.find(({ payload }: any) => payload.includes('"announce"'));
  const { account, change } = JSON.parse(payload).statement;
  assert.equal(change.announce.intent.chat.tag, chatTag(account, "55".repeat(32)));
});

test("custodians", async () => {
  const { deployment, log_key, acks, attestations } = load("custodians");
  assert.ok(acks.length > 0 && attestations.length > 0);
  for (const { chain, ack, valid } of acks) {
    assert.equal(
      await verify(
        log_key.public,
        tipBytes(deployment, chain, acksShape([ack], "ack")[0]!),
        ack.signature,
      ),
      valid,
    );
  }
  for (const { attestation, valid } of attestations) {
    const bytes = attestationBytes(deployment, attestationShape(attestation, "attestation"));
    assert.equal(await verify(log_key.public, bytes, attestation.signature), valid);
  }
});

test("proof", async (t) => {
  const { trust, proof, level } = load("proof");
  t.mock.method(Date, "now", () => proof.home_signature.at_ms);
  const verdict = await judgeProof(
    readTrust(trust),
    JSON.parse(proof.statement.payload),
    proofShape(proof, "proof"),
  );
  assert.equal(verdict.level, level);
});

test("recovery-code", async () => {
  const vector = load("recovery-code");
  assert.equal(recoveryCode(unhex(vector.entropy)), vector.text);
  for (const typed of vector.same)
    assert.equal((await recoveryKey(typed)).publicKey, vector.public);
  for (const typed of vector.refused)
    await assert.rejects(recoveryKey(typed), { code: "recovery_code_mistyped" });
});

test("sign-in", async () => {
  const { deployment, account, seed, call, pairing } = load("sign-in");
  const key = await keyFromSeed(unhex(seed));
  assert.deepEqual(await signStatement(SIGN_IN, deployment, JSON.parse(call.payload), [key]), call);
  assert.equal(pairingCommitment(key.publicKey, pairing.nonce), pairing.commitment);
  assert.equal(
    pairingCode(account, key.publicKey, pairing.nonce, pairing.approver_nonce),
    pairing.code,
  );
  assert.equal(pairingLink(account, deviceId(key.publicKey)), pairing.qr);
});
