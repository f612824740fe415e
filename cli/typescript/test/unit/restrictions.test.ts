import assert from "node:assert/strict";
import { test } from "node:test";
import { addIds } from "../../src/accounts/deployment.ts";
import { canonical as spell } from "../../src/core/payload.ts";
import { accountId, deviceId, statementHash } from "../../src/core/statement.ts";
import { outcomeOf, readTrust } from "../../src/core/trust.ts";
import { memoryStore } from "../../src/index.ts";
import { type Asked, accountViews, acks, canonical, sessionAt, trustFile } from "./fake-home.ts";

const DAY_MS = 24 * 3_600_000;
const keyOf = (n: number) => `ed25519:${n.toString(16).padStart(64, "0")}`;
const idOf = (n: number) => deviceId(keyOf(n));

/** An account whose first device is number 0. It has approved `others` devices, and then this one. */
async function setUp(others = 0, requires: string[] = []) {
  const [store, expires_ms] = [memoryStore(), 2 ** 50];
  const genesis = { home: "ae", authorities: [], device: keyOf(0), expires_ms, created_ms: 1 };
  const chain = [spell({ genesis: { ...genesis, requires } })];
  const account = accountId(chain[0]!);
  const tip = () => ({ number: chain.length - 1, hash: statementHash(chain.at(-1)!) });
  function append(change: object, at_ms = Date.now()) {
    const statement = { account, number: chain.length, previous: tip().hash, at_ms, change };
    chain.push(spell({ statement }));
  }
  const add = (key: string) => append({ add_device: { public: key, expires_ms, by: idOf(0) } });
  for (let n = 1; n <= others; n++) add(keyOf(n));
  add((await store.createKey("key")).publicKey);
  const home = { sets: {} as Record<string, object>, edit: (_reply: any): unknown => undefined };
  async function answer({ body, query }: Asked) {
    const hash = body && statementHash(body.statement.payload);
    if (hash) return { acks: await acks({ account }, { number: 0, hash }) };
    const statements = chain.slice(Number(query.get("from"))).map((payload) => ({ payload }));
    const reply = { ...tip(), statements, ...(await accountViews(account, tip(), home.sets)) };
    await home.edit(reply);
    return reply;
  }
  const { me, asked } = await sessionAt(answer, account, store);
  const signed = () =>
    JSON.parse(asked.findLast(({ body }) => body)!.body.statement.payload).restriction.change;
  return { me, home, store, tip, append, signed };
}

test("a home cannot hide a revocation, and one custodian cannot invent one", async () => {
  const { me, home, tip } = await setUp();
  const first = async () => {
    const { state, revokedAt, mayVeto } = (await me.devices())[0]!;
    return [state, revokedAt, mayVeto, (await me.notices()).length];
  };
  home.sets.ch = { revoked: { [idOf(0)]: true } };
  assert.deepEqual(await first(), ["live", ["ch"], true, 0]);
  home.sets.is = { revoked: { [idOf(0)]: false } };
  assert.deepEqual(await first(), ["revoked", ["ch", "is"], true, 1]);
  home.sets.is = home.sets.ch;
  home.edit = ({ custodians }) => (custodians.sg.announced = "malformed");
  assert.deepEqual(await first(), ["revoked", ["ch", "is"], false, 1]);

  const { custodians } = await accountViews(me.account, tip());
  const acknowledgements = await acks({ account: me.account }, tip());
  for (const lie of [{ custodians }, { custodians: {} }, { custodians, acks: acknowledgements }]) {
    home.edit = (reply) => Object.assign(reply, lie);
    await assert.rejects(me.devices(), { code: "statement_not_done" });
  }
});

test("a home cannot hide that a revocation keeps an unknown device", async () => {
  const { me, home, tip, signed } = await setUp();
  const keepsUnknown = async () => (await me.devices())[0]!.keepsUnknown;
  const finished = { revoked: { [idOf(0)]: true } };
  const unfinished = { ...finished, keeps_unknown: [idOf(0)] };
  home.sets = { ch: finished, is: finished, sg: unfinished };
  assert.equal(await keepsUnknown(), false, "one custodian raises no alarm");
  // The home has given the kept device to ch alone.
  const later = { number: tip().number + 1, hash: "07".repeat(32) };
  const ahead = await accountViews(me.account, later, home.sets);
  home.edit = ({ acks }) => (acks[0] = ahead.acks[0]);
  assert.equal(await keepsUnknown(), true);
  home.sets.is = unfinished;
  home.edit = () => undefined;
  assert.equal(await keepsUnknown(), true);
  await me.revokeDevice(idOf(0));
  assert.deepEqual(signed().revoke.keeps, [me.device]);
  home.edit = ({ custodians: { is, sg } }) =>
    (is.restrictions = sg.restrictions = ahead.custodians.ch.restrictions);
  await assert.rejects(me.devices(), { code: "statement_not_done" });
});

test("a revocation keeps its signer, whatever one custodian says and however many were added", async () => {
  const { me, home, signed } = await setUp(40);
  home.sets.sg = { revoked: { [idOf(1)]: true, [me.device]: true } };
  await me.revokeDevice(idOf(0));
  const oldest = Array.from({ length: 31 }, (_, n) => idOf(n + 1));
  assert.deepEqual(signed().revoke.keeps, [me.device, ...oldest].sort());
});

test("signing out keeps an approved device that the home does not show", async () => {
  const { me, store, signed } = await setUp();
  await addIds(store, me.account, "approved", [idOf(7)]);
  await me.signOut();
  assert.deepEqual(signed(), { revoke: { device: me.device, keeps: [idOf(7)], ends_veto: true } });
});

test("a veto names one recovery, and is confirmed only before its wait can have ended", async () => {
  for (const [days, assurance] of [
    [2, "confirmed"],
    [4, "in_force"],
  ] as const) {
    const { me, tip, append, signed } = await setUp();
    append({ recover_begin: { public: keyOf(9) } }, Date.now() - days * DAY_MS);
    const [recovery] = await me.waiting();
    assert.equal((await recovery!.veto()).assurance, assurance);
    assert.deepEqual(signed(), { veto: { statement: tip().hash } });
    append({ recover_finish: { public: keyOf(9), expires_ms: 1 } });
    await assert.rejects(recovery!.veto(), { code: "veto_too_late" });
  }
});

test("one custodian neither ends a wait nor invents one on another branch", async () => {
  const { me, home, tip, append } = await setUp();
  const kinds = async () => (await me.waiting()).map(({ kind }) => kind);
  const announced = { statement: "05".repeat(32), device: idOf(0), intent: "close", ready_ms: 1 };
  append({ recover_begin: { public: keyOf(9) } });
  home.sets.ch = { vetoed: [tip().hash] };
  home.edit = ({ custodians: { ch } }) => (ch.announced = [announced, announced]);
  assert.deepEqual(await kinds(), ["recovery"]);
  home.sets.is = home.sets.ch;
  home.edit = ({ custodians: { ch, is } }) => (ch.announced = is.announced = [announced]);
  assert.deepEqual(await kinds(), ["close"]);
});

test("devices and settings include the other branches of a fork", async () => {
  const { me, home, signed } = await setUp();
  const added = { id: idOf(5), by: idOf(0), added_ms: 7, expires_ms: 2 ** 50 };
  const fork = [
    { number: 1, change: "add_device", device: idOf(5), status: "merged" },
    { number: 1, change: "add_device", device: idOf(6), status: "disputed" },
  ];
  const merged = { fork, devices: [added], authorities: [], code_only: true };
  const others = async () =>
    (await me.devices()).slice(2).map(({ id, state, fromFork }) => [id, state, fromFork]);
  home.edit = ({ custodians }) => Object.assign(custodians.ch, merged);
  assert.deepEqual(await others(), [], "one custodian invents nothing");
  assert.deepEqual(await me.recoverySettings(), { authorities: [], codeOnly: false });

  home.edit = ({ custodians: { ch, is } }) => [ch, is].map((view) => Object.assign(view, merged));
  assert.deepEqual(await others(), [
    [idOf(5), "live", true],
    [idOf(6), "disputed", true],
  ]);
  assert.deepEqual(await me.recoverySettings(), {
    authorities: [],
    codeOnly: true,
    fromFork: true,
  });
  await me.revokeDevice(idOf(0));
  assert.deepEqual(signed().revoke.keeps, [me.device, idOf(5)].sort());
});

test("changes and fields of a later version leave the chain readable", async () => {
  const { me, append } = await setUp();
  const intents = ["close", { unlink: { linked_ms: 2 ** 53 - 1 } }, { later: { field: 1 } }];
  for (const intent of intents) append({ announce: { device: idOf(0), intent, later: true } });
  append({ later: { field: 1 } });
  assert.deepEqual(
    (await me.waiting()).map(({ kind }) => kind),
    ["close", "unlink", "later"],
  );
  assert.equal((await me.notices()).at(-1)?.kind, "account_changed");
});

test("an account that requires a later version is not changed", async () => {
  const { me } = await setUp(0, ["later"]);
  await assert.rejects(me.revokeDevice(idOf(0)), { code: "update_needed" });
});

test("confirmed needs four of five under 3 of 5, and no lost custodian", () => {
  const names = ["ch", "is", "sg", "nz", "jp"];
  const judge = (file: object, counts: number[]) =>
    counts.map((n) => outcomeOf(readTrust(file), names.slice(0, n))?.assurance);
  const five = { canonical: canonical(3, names), text: "" };
  assert.deepEqual(judge({ ...trustFile, policies: [five] }, [2, 3, 4]), [
    undefined,
    "in_force",
    "confirmed",
  ]);
  const former = { canonical: canonical(2, ["ch", "is", "nz"]), text: "" };
  const moved = { ...trustFile, policies: [...trustFile.policies, former] };
  const custodians = moved.custodians.map((each) => ({ ...each, lost: each.name === "nz" }));
  assert.deepEqual(judge(moved, [3]), ["in_force"]);
  assert.deepEqual(judge({ ...moved, custodians }, [3]), ["confirmed"]);
});

const NOTHING = { notices: [], waiting: [] };

test("a home that replays an old tip, or stops answering, causes a warning after a day", async (t) => {
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() });
  for (const lie of ["replay", "redate", "mix", "refuse"]) {
    const { me, home, tip, append } = await setUp();
    const signedMs = Date.now();
    assert.deepEqual(await me.freshness(), { signedMs, isStale: false, ...NOTHING });
    const old = { ...tip(), statements: [], ...(await accountViews(me.account, tip())) };
    append({ recover_begin: { public: keyOf(9) } });
    home.edit = (reply) => {
      const fresh = reply.acks;
      Object.assign(reply, old);
      if (lie === "redate") reply.acks = old.acks.map((ack) => ({ ...ack, signed_ms: Date.now() }));
      if (lie === "mix") reply.acks = [...fresh, ...old.acks];
      if (lie === "refuse") reply.acks = [];
    };
    t.mock.timers.tick(DAY_MS);
    assert.equal((await me.freshness()).isStale, false, lie);
    t.mock.timers.tick(1);
    assert.deepEqual(await me.freshness(), { signedMs, isStale: true, ...NOTHING }, lie);
    home.edit = () => undefined;
    const { isStale, notices, waiting } = await me.freshness();
    assert.deepEqual([isStale, notices.length, waiting.length], [false, 1, 1], lie);
  }
});

test("a tip without a time of signing is never fresh", async () => {
  const { me, home, tip } = await setUp();
  const undated = await accountViews(me.account, tip(), {}, 0);
  home.edit = (reply) => Object.assign(reply, undated);
  assert.deepEqual(await me.freshness(), { signedMs: 0, isStale: true, ...NOTHING });
});
