import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import type { Context } from "../../src/chats/context.ts";
import { confirmationBytes, finishDeletions } from "../../src/chats/unfinished.ts";
import { hex } from "../../src/core/bytes.ts";
import { memoryStore } from "../../src/core/memory-store.ts";
import { chatAttestationBytes } from "../../src/core/proof.ts";
import type { Shape } from "../../src/core/shape.ts";
import { DELETION, signStatement, statementHash } from "../../src/core/statement.ts";
import { Clock } from "../../src/net/clock.ts";
import {
  ACCOUNT,
  CHAT,
  DEPLOYMENT,
  NAMES,
  OTHER,
  chatAt,
  inbox,
  logKey,
  problem,
  row,
  sessionAt,
  trust,
} from "./fake-home.ts";

const DAY_MS = 24 * 3_600_000;
const [OWN_KEY, OTHER_KEY] = [await logKey("me"), await logKey("bo")];

async function deletion(confirming = NAMES, fields = {}, key = OTHER_KEY) {
  const about = { deployment: DEPLOYMENT, home: "ae", chat: CHAT, what: "own", pending: false };
  const payload = { ...about, at_ms: Date.now(), nonce: crypto.randomUUID(), ...fields };
  const statement = await signStatement(DELETION, DEPLOYMENT, payload, [key]);
  const confirm = async (custodian: string) => {
    const c = { custodian, chat: payload.chat, deletion: statementHash(statement.payload) };
    const signature = await (await logKey(custodian)).sign(confirmationBytes(DEPLOYMENT, c));
    return { ...c, signature: hex(signature) };
  };
  return { statement, confirmations: await Promise.all(confirming.map(confirm)) };
}

/** A device, and a home that lists whatever the test wants and keeps each statement. */
function device() {
  const home = { listed: [] as object[], epochs: [[4, 1]], fails: false, signed: [] as any[] };
  const answer = ({ path, json }: { path: string; json: any }) => {
    if (path.endsWith("/unfinished-deletions")) return { deletions: home.listed };
    if (path.endsWith("/plan")) return { epochs: home.epochs, is_admin: false, pending: false };
    home.signed.push(JSON.parse(json.statement.payload));
    if (home.fails) throw new Error("the home reports a failure");
    return { recorded_ms: 1, kept_by_others: false, waits_for: [], keys: [] };
  };
  const cx = {
    trust,
    name: "ae",
    account: ACCOUNT,
    device: OTHER,
    key: OWN_KEY,
    store: memoryStore(),
    clock: new Clock(),
    inbox: { expect() {} },
    home: { call: async (call: any, shape: Shape<unknown>) => shape(answer(call), "reply") },
    sign: (label: string, fields: object) => signStatement(label, DEPLOYMENT, fields, [OWN_KEY]),
  } as unknown as Context;
  const finishes = (...listed: object[]) => {
    home.listed = listed;
    return finishDeletions(cx, CHAT);
  };
  return { home, finishes };
}

test("a device signs one rekey without old dates for each confirmed or own deletion", async () => {
  const { home, finishes } = device();
  const [first, second] = [await deletion(["ch", "is"]), await deletion()];
  const inTwoTabs = await Promise.all([finishes(first, second), finishes(first, second)]);
  assert.deepEqual(inTwoTabs.toSorted(), [false, true]);
  assert.equal(await finishes(second), false);
  assert.equal(await finishes(first, await deletion([], {}, OWN_KEY)), true);
  assert.equal(home.signed.length, 2);
  assert.ok(home.signed.every(({ what, old }) => what === "rekey" && !old));
});

test("forged or replayed confirmations get no signature", async () => {
  const { home, finishes } = device();
  const [real, invented] = [await deletion(), await deletion([])];
  const id = statementHash(invented.statement.payload);
  const [ch] = real.confirmations;
  const signatures = [{ ...invented.statement.signatures[0], key: OWN_KEY.publicKey }];
  const listed = [
    invented,
    await deletion(["ch", "ch"]),
    await deletion(["ch", "nz"]),
    { ...real, confirmations: [ch, { ...ch, custodian: "is" }] },
    { ...invented, confirmations: real.confirmations },
    { ...invented, confirmations: real.confirmations.map((c) => ({ ...c, deletion: id })) },
    { ...invented, statement: { ...invented.statement, signatures } },
  ];
  assert.equal(await finishes(...listed), false);
  assert.deepEqual(home.signed, []);
});

test("no signature makes another statement justify a rekey", async () => {
  const { finishes } = device();
  for (const fields of [
    { what: "rekey" },
    { chat: OTHER },
    { home: "us" },
    { at_ms: Date.now() - 60 * DAY_MS },
    { at_ms: Date.now() + DAY_MS },
    { what: "clear", pending: true },
  ]) {
    const listed = [await deletion(NAMES, fields), await deletion(NAMES, fields, OWN_KEY)];
    assert.equal(await finishes(...listed), false, JSON.stringify(fields));
  }
  assert.equal(await finishes(await deletion(NAMES, { at_ms: Date.now() - 59 * DAY_MS })), true);
});

test("a failed submission uses a deletion up, and an empty plan does not", async () => {
  const { home, finishes } = device();
  const listed = await deletion();
  home.epochs = [];
  assert.equal(await finishes(listed), false);
  [home.epochs, home.fails] = [[[4, 1]], true];
  await assert.rejects(finishes(listed), /failure/);
  assert.equal(await finishes(listed), false);
  assert.equal(home.signed.length, 1);
});

test("a deletion that was dropped is not new after the clock is set back", async (t) => {
  const { finishes } = device();
  const [nowMs, old] = [Date.now(), await deletion()];
  assert.equal(await finishes(old), true);
  t.mock.timers.enable({ apis: ["Date"], now: nowMs + 61 * DAY_MS });
  assert.equal(await finishes(await deletion()), true);
  t.mock.timers.setTime(nowMs);
  assert.equal(await finishes(old), false);
});

test("a row is tried once for each deletion, and never that of a request", async () => {
  let position = "1.1.0.00000000";
  const request = row({ ...chatAt("ae", "channel"), mark: undefined, unfinished_deletion: true });
  let last_ms = 0;
  const { me, asked } = await sessionAt(({ path }) =>
    path === "/v1/sync"
      ? inbox(request, row({ position, last_ms: ++last_ms, unfinished_deletion: true }))
      : problem(403, "forbidden"),
  );
  const triedAfterSync = async () => {
    assert.ok((await me.chats()).every(({ unfinishedDeletion }) => unfinishedDeletion));
    await setTimeout(200);
    return asked.flatMap(({ path }) => (path === "/v1/sync" ? [] : path.split("/")[3]));
  };
  assert.deepEqual([await triedAfterSync(), await triedAfterSync()], [[CHAT], [CHAT]]);
  position = "1.2.0.00000000";
  assert.deepEqual(await triedAfterSync(), [CHAT, CHAT]);
  me.close();
});

test("the signed bytes of the custodians' reports are as documented", () => {
  const page = readFileSync(new URL("../../../../docs/format.md", import.meta.url), "utf8");
  const [deployment, about] = ["01".repeat(16), { custodian: "ch", chat: "02".repeat(32) }];
  const held = { home: "ae", time_ms: 1_800_000_000_000, first_epochs: [5, 300], oldest_ms: 7 };
  for (const bytes of [
    confirmationBytes(deployment, { ...about, deletion: "03".repeat(32) }),
    chatAttestationBytes(deployment, { ...about, ...held }),
  ])
    assert.ok(page.includes(hex(bytes)), hex(bytes));
});
