// Two homes, of which one is hostile or down. The account's own is `ae`.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { loadIdentity } from "../../src/accounts/deployment.ts";
import { accountId, chatId, statementHash } from "../../src/core/statement.ts";
import { type Change, type FromHomes, Quorate, memoryStore } from "../../src/index.ts";
import {
  ACCOUNT,
  type Asked,
  CHAT,
  OPENED,
  OTHER,
  acks,
  chatAt,
  inbox,
  problem,
  row,
  sessionAt,
  stored,
  twoHomes,
} from "./fake-home.ts";
import { exported } from "./unzip.ts";

type Answer = (request: Asked) => unknown;

const US = chatAt("us");
const TIP = { number: 0, hash: "aa".repeat(32) };
const SEED = "5e".repeat(32);
const hangs = () => new Promise(() => {});
const refuses = () => Promise.reject(new TypeError("connection refused"));
const missing = ({ missingHomes }: FromHomes) => missingHomes.map(({ home }) => home);

/** A home with these rows, and one message in each chat. */
const honest =
  (...rows: ReturnType<typeof row>[]): Answer =>
  ({ path, body }) => {
    if (path === "/v1/sync") return inbox(...rows);
    if (path === "/v1/chats") return { id: chatId(body.genesis.payload) };
    if (path === "/v1/status" || path.startsWith("/v1/blocks")) return {};
    const { genesis } = rows.find(({ chat }) => path.includes(chat)) ?? {};
    if (body?.messages) return { messages: [{ id: 2, revision: 0, at_ms: 1 }] };
    if (!genesis) return problem(404, "not_found");
    if (path.endsWith("/head")) return { genesis };
    if (path.endsWith("/messages")) return { messages: [stored()] };
    if (path.includes("/messages/")) return stored({ id: Number(path.split("/").at(-1)) });
    if (!path.endsWith("/search")) return { epochs: 1 };
    return { hits: [{ id: 1, epoch: 0, stored_ms: 1 }], skipped: [], keys_fetched: 1 };
  };

/** `homes` can change later. `at` lists the requests that a home has got. */
async function session(
  t: TestContext,
  homes: { ae: Answer; us: Answer },
  account = ACCOUNT,
  store = memoryStore(),
) {
  const answer = (request: Asked) =>
    request.host === "id.test"
      ? { names: [] }
      : homes[request.host === "us.test" ? "us" : "ae"](request);
  const { me, asked } = await sessionAt(answer, account, store, twoHomes);
  t.after(() => me.close());
  const at = (home: "ae" | "us") =>
    asked.filter(({ host }) => host === (home === "us" ? "us.test" : "one.test"));
  return { me, at, store };
}

/** An account with one device, and a home's answer about it. */
async function withChain(homes = ["ae", "us"]) {
  const store = memoryStore();
  const device = (await store.createKey("key")).publicKey;
  const payload = JSON.stringify({
    genesis: { home: "ae", device, expires_ms: 2 ** 50, created_ms: 1 },
  });
  const [account, tip] = [accountId(payload), { number: 0, hash: statementHash(payload) }];
  const serving =
    (rest: Answer): Answer =>
    async (request) => {
      const { path, body, query } = request;
      if (!path.startsWith("/v1/accounts/")) return rest(request);
      if (body) {
        const next = { number: 1, hash: statementHash(body.statement.payload) };
        return { acks: await acks({ account }, next) };
      }
      const statements = query.get("from") === "0" ? [{ payload }] : [];
      return {
        ...tip,
        statements,
        acks: await acks({ account }, tip),
        custodians: { ch: { homes } },
      };
    };
  return { account, store, serving };
}

test("each home gets only its own chats, under grants that name it", async (t) => {
  const { me, at } = await session(t, { ae: honest(row()), us: honest(row(US)) });
  const chats = await me.chats();
  assert.deepEqual([chats.map(({ home }) => home), missing(chats)], [["ae", "us"], []]);
  for (const { id } of chats) await me.chat(id).send({ text: "x" });
  const found = await me.search("x");
  assert.deepEqual([found.hits.length, found.complete], [2, true]);
  assert.equal((await me.search("private", { home: "ae" })).hits.length, 1);
  assert.ok(at("us").every(({ body }) => body.words !== "private"));
  for (const [home, own, other] of [
    ["ae", CHAT, US.chat],
    ["us", US.chat, CHAT],
  ] as const) {
    assert.ok(at(home).some(({ path, body }) => path.includes(own) && body.messages));
    assert.ok(at(home).every(({ grant }) => !grant || grant.home === home));
    assert.ok(!JSON.stringify(at(home)).includes(other));
  }
});

test("a home that lists another home's chat, or a chat for settings, is named and gets nothing", async (t) => {
  for (const forged of [
    row(),
    row({ genesis: US.genesis }),
    row({ ...chatAt("us", "settings"), kind: "settings" }),
  ]) {
    const { me, at } = await session(t, { ae: honest(row()), us: honest(forged, row(US)) });
    const chats = await me.chats();
    assert.deepEqual([chats.length, missing(chats)], [1, ["us"]]);
    assert.equal(chats.missingHomes[0]?.error.kind, "unverified");
    await me.chat(CHAT).send({ text: "secret" });
    await me.chat(CHAT).saveDraft("secret");
    await me.search("secret");
    assert.equal(at("ae").filter(({ body }) => JSON.stringify(body).includes("secret")).length, 3);
    assert.ok(at("us").every(({ path, grant }) => path === "/v1/sync" && !grant.chats.length));
  }
});

test("a chat outside the inbox goes to the home in its genesis, whoever else claims it", async (t) => {
  const claiming: Answer = (request) =>
    request.path.endsWith("/head") ? { genesis: US.genesis } : honest()(request);
  const { me, at } = await session(t, { ae: claiming, us: claiming });
  await me.chat(US.chat).send({ text: "x" });
  assert.ok(at("us").some(({ body }) => body.messages));
  assert.ok(at("ae").every(({ body, grant }) => !body && !grant.chats.length));
  const none = await session(t, { ae: honest(), us: honest() });
  await assert.rejects(none.me.chat(CHAT).history(), { code: "not_found" });
  const down = await session(t, { ae: honest(), us: refuses });
  await assert.rejects(down.me.chat(CHAT).history(), { code: "home_missing", home: "us" });
});

test("an invite link cannot send a chat to another home", async (t) => {
  const joining: Answer = async (request) => {
    const { path, body } = request;
    if (path.endsWith("/head")) return { ...TIP, genesis: US.genesis };
    if (!body) return honest()(request);
    const tip = { number: 1, hash: statementHash(body.statement.payload) };
    return { acks: await acks({ chat: US.chat }, tip) };
  };
  const { me, at } = await session(t, { ae: joining, us: joining });
  const join = (home: string) => me.join(`quorate-join:${home}:${US.chat}:0:${SEED}`);
  await assert.rejects(join("ae"), { kind: "unverified" });
  await assert.rejects(join("eu"), { code: "unknown_home" });
  assert.equal((await join("us")).id, US.chat);
  assert.ok(at("ae").every(({ body }) => !body));
});

test("a dialogue at another home counts only if custodians know it", async (t) => {
  const dialogue = chatAt("us", { dialogue: { with: ACCOUNT } }, OTHER);
  const listed = honest(row({ ...dialogue, kind: "dialogue", partner: OTHER }));
  const signedBy = (chat: string, names: string[]) =>
    session(t, {
      ae: honest(),
      us: async (request) =>
        request.path.endsWith("/head")
          ? { genesis: dialogue.genesis, acks: await acks({ chat }, TIP, names) }
          : listed(request),
    });
  const real = await signedBy(dialogue.chat, ["ch", "sg"]);
  assert.equal((await real.me.dialogue(OTHER)).id, dialogue.chat);
  assert.ok(real.at("ae").every(({ body }) => !body));
  for (const { me, at } of [
    await signedBy(dialogue.chat, ["ch"]),
    await signedBy(US.chat, ["ch", "sg"]),
  ]) {
    await assert.rejects(me.chat(dialogue.chat).send({ text: "x" }), { code: "chat_unconfirmed" });
    await (await me.dialogue(OTHER)).send({ text: "x" });
    assert.ok(at("ae").some(({ body }) => body.messages));
    assert.ok(at("us").every(({ body }) => !body));
  }
});

test("a new dialogue waits for a home that may have it, unless the user insists", async (t) => {
  const { me, at } = await session(t, { ae: honest(), us: refuses });
  await assert.rejects(me.dialogue(OTHER), { code: "home_missing", home: "us" });
  assert.ok(at("ae").every(({ body }) => !body));
  await me.dialogue(OTHER, { evenIfMissing: true });
  assert.equal(JSON.parse(at("ae").at(-1)!.body.genesis.payload).genesis.home, "ae");
});

test("only the account's home can sign the device out, and no home sets another's clock", async (t) => {
  const date = new Date(0.5e12).toUTCString();
  const revoked = () => problem(403, "device_revoked", {}, { date });
  const { me, at, store } = await session(t, { ae: honest(row()), us: revoked });
  assert.deepEqual(missing(await me.chats()), ["us"]);
  await me.chat(CHAT).history();
  assert.ok(at("ae").at(-1)!.grant.exp * 1000 > Date.now());
  assert.ok(!(await loadIdentity(store))!.isRefused);
  const own = await session(t, { ae: revoked, us: hangs });
  await assert.rejects(own.me.chats(), { kind: "signed_out" });
  assert.ok((await loadIdentity(own.store))!.isRefused);
});

// A call that waited for the hanging home would take more than a minute.
for (const [down, fault] of [
  ["ae", hangs],
  ["us", hangs],
  ["ae", refuses],
] as const) {
  test(`home ${down} ${fault.name}, and the other works`, { timeout: 50_000 }, async (t) => {
    const { account, store, serving } = await withChain();
    const homes = { ae: serving(honest(row())), us: serving(honest(row(US))), [down]: fault };
    const { me, at } = await session(t, homes, account, store);
    const [up, chat] = down === "ae" ? (["us", US.chat] as const) : (["ae", CHAT] as const);
    await me.chat(chat).send({ text: "x" });
    const entries = await me.inbox();
    assert.deepEqual([entries.map(({ title }) => !!title), missing(entries)], [[true], [down]]);
    assert.equal((await me.person(OTHER)).account, OTHER);
    const [found, blocked, revoked, archive] = await Promise.all([
      me.search("x"),
      me.setBlocked(OTHER, true),
      me.revokeDevice(OTHER),
      exported(me),
    ]);
    assert.deepEqual([found, blocked, revoked, archive].map(missing), Array(4).fill([down]));
    assert.deepEqual([found.hits.length, found.complete, archive.complete], [1, false, false]);
    assert.match(archive.files[`chats/${chat}/messages.jsonl`]!, /"text":"x"/);
    assert.equal(JSON.parse(archive.files["export.json"]!).missingHomes[0].home, down);
    assert.ok(at(up).some(({ body }) => body.statement?.payload.includes("revoke")));
  });
}

test("a home gets the blocks that it lacks, and cannot spread its own", async (t) => {
  const [common, invented] = ["c0".repeat(32), "1e".repeat(32)];
  const blocking =
    (...accounts: string[]): Answer =>
    (request) =>
      request.path === "/v1/blocks" ? { accounts } : honest()(request);
  const homes = { ae: blocking(common, OTHER), us: honest() };
  const { me, at } = await session(t, homes);
  const changed = (home: "ae" | "us") =>
    at(home).flatMap(({ path }) => path.match(/^\/v1\/blocks\/(.+)/)?.[1] ?? []);
  // The first list of `us` is malformed, so a later call has to try again.
  await me.inbox();
  const wasAsked = () => at("us").some(({ path }) => path === "/v1/blocks");
  for (let round = 0; round < 500 && !wasAsked(); round++) await setTimeout(10);
  homes.us = blocking(common, invented);
  for (let round = 0; round < 500 && changed("us").length === 0; round++) {
    await Promise.all([me.inbox(), setTimeout(10)]);
  }
  assert.deepEqual([changed("ae"), changed("us")], [[], [OTHER]]);
});

test("a new chat does not go to another region while the account's home is down", async (t) => {
  const { me, at } = await session(t, { ae: refuses, us: honest() });
  await assert.rejects(me.createGroup("x"), { home: "ae" });
  await assert.rejects(me.dialogue(OTHER, { evenIfMissing: true }), { home: "ae" });
  assert.ok(at("us").every(({ body }) => !body));
  await me.createGroup("x", { home: "us" });
});

test("changes name a home that is down, go on at the other, and resume", async (t) => {
  const streams = new Map<string, ReadableStreamDefaultController>();
  const push = (host: string, ...all: object[]) =>
    all.forEach((e) => streams.get(host)!.enqueue(Buffer.from(`data: ${JSON.stringify(e)}\n\n`)));
  const streaming: Answer = (request) => {
    if (request.path !== "/v1/sync") return honest(row(), row(US))(request);
    const body = new ReadableStream({ start: (stream) => void streams.set(request.host, stream) });
    push(request.host, OPENED, { event: "synced" });
    return new Response(body);
  };
  const homes = { ae: refuses as Answer, us: streaming };
  const { me } = await session(t, homes);
  const changes = me.changes();
  const next = async (type: Change["type"]) => {
    for (let change; (change = (await changes.next()).value);)
      if (change.type === type) return change;
  };
  assert.equal((await next("online")).home, "us");
  assert.equal((await next("offline")).home, "ae");
  push("us.test", { event: "chat", row: row(US) });
  assert.equal((await next("message")).chat, US.chat);
  homes.ae = streaming;
  assert.equal((await next("online")).home, "ae");
  push("one.test", { event: "chat", row: row() });
  assert.equal((await next("message")).chat, CHAT);
  assert.deepEqual(missing(await me.chats()), []);
});

test("an export names a home that the trust file lacks, and what it could not read", async (t) => {
  const file = "f1".repeat(16);
  const content = { file_name: "..\\..:a.txt", "quorate:files": { file } };
  const exportOf = async (served: string[], range: () => Response) => {
    const { account, store, serving } = await withChain(served);
    const us: Answer = (request) => {
      if (request.path.endsWith("/messages")) return { messages: [stored({ content })] };
      if (request.path.endsWith(file)) return { length: 5, epoch: 0, account };
      return request.path.endsWith("/content") ? range() : honest(row(US))(request);
    };
    const homes = { ae: serving(honest(row())), us };
    return exported((await session(t, homes, account, store)).me);
  };
  const answers = [problem(429, "release_budget"), new Response("hello")];
  const whole = await exportOf(["ae", "us"], () => answers.shift()!);
  assert.deepEqual([whole.complete, whole.chats], [true, 2]);
  assert.equal(whole.files[`chats/${US.chat}/files/${file}-.._a.txt`], "hello");
  const stale = await exportOf(["ae", "us", "eu"], () => new Response("hello"));
  assert.deepEqual([stale.complete, missing(stale)], [false, ["eu"]]);
  const cut = await exportOf(["ae", "us"], () => new Response("he"));
  assert.deepEqual(
    [cut.complete, JSON.parse(cut.files["export.json"]!).skipped],
    [false, [{ home: "us", item: `file ${file} of chat ${US.chat}`, code: "malformed_answer" }]],
  );
});

test("an address is never guessed to be that of one of several homes", async () => {
  const options = { trust: twoHomes, store: memoryStore() };
  await assert.rejects(Quorate.connect("https://proxy.test", options), /by name/);
  await assert.rejects(Quorate.connect({ eu: ["https://eu.test"] }, options), /no home eu/);
  const q = await Quorate.connect({ us: ["https://proxy.test"] }, options);
  assert.deepEqual(
    q.homes.map(({ name }) => name),
    ["ae", "us"],
  );
});
