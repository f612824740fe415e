// Two homes, of which one is hostile or down. The account's own is `ae`.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { IDENTITY, loadIdentity } from "../../src/accounts/deployment.ts";
import { canonical as spell } from "../../src/core/payload.ts";
import { accountId, chatId, statementHash } from "../../src/core/statement.ts";
import {
  type Change,
  type ExportProgress,
  type FromHomes,
  type Session,
  Quorate,
  memoryStore,
} from "../../src/index.ts";
import {
  ACCOUNT,
  type Asked,
  CHAT,
  OPENED,
  OTHER,
  accountViews,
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

const resultOf = (chat: string) => `chats/${chat}/telegram/result.json`;

const BUDGET = { keys: 2048, keys_per_hour: 1024, extra: [] };

/** Returns the entries of `GET /v1/chats` for these rows. */
const listed = (...rows: ReturnType<typeof row>[]) =>
  rows
    .filter(({ role }) => role !== "subscriber")
    .map(({ chat: id, genesis, last: messages }) => {
      return { id, genesis, messages, deleted: 0, epochs: 1, created_ms: 1, public: false };
    })
    .sort((a, b) => (a.id < b.id ? -1 : 1));

/** A home with these rows, and one message in each chat. */
const honest =
  (...rows: ReturnType<typeof row>[]): Answer =>
  ({ path, body }) => {
    if (path === "/v1/sync") return inbox(...rows);
    if (path === "/v1/chats")
      return body ? { id: chatId(body.genesis.payload) } : { chats: listed(...rows) };
    if (path.endsWith("/releases")) return { releases: [], budget: BUDGET };
    if (path === "/v1/blocks") return { accounts: [] };
    if (path === "/v1/status" || path.startsWith("/v1/blocks")) return {};
    const { genesis } = rows.find(({ chat }) => path.includes(chat)) ?? {};
    if (body?.messages) return { messages: [{ id: 2, revision: 0, at_ms: 1 }] };
    if (!genesis) return problem(404, "not_found");
    if (path.endsWith("/head")) return { genesis };
    if (path.endsWith("/pending-deletions")) return { deletions: [] };
    if (/\/(members|deletions|objects)$/.test(path)) return { [path.split("/").at(-1)!]: [] };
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
  const payload = spell({
    genesis: {
      requires: [],
      home: "ae",
      authorities: [],
      device,
      expires_ms: 2 ** 50,
      created_ms: 1,
    },
  });
  const [account, tip] = [accountId(payload), { number: 0, hash: statementHash(payload) }];
  const serving =
    (rest: Answer): Answer =>
    async (request) => {
      const { path, body, query } = request;
      if (!/^\/v1\/accounts\/.*statements$/.test(path)) return rest(request);
      if (body) {
        const next = { number: 0, hash: statementHash(body.statement.payload) };
        return { acks: await acks({ account }, next) };
      }
      const statements = query.get("from") === "0" ? [{ payload }] : [];
      const views = await accountViews(account, tip);
      for (const [name, view] of Object.entries(views.custodians))
        view.homes = name === "sg" ? [...homes, "invented"] : homes;
      return { ...tip, statements, ...views, unreachable: [] };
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
  const having = honest(row({ ...dialogue, kind: "dialogue", partner: OTHER }));
  const signedBy = (chat: string, names: string[]) =>
    session(t, {
      ae: honest(),
      us: async (request) =>
        request.path.endsWith("/head")
          ? { genesis: dialogue.genesis, acks: await acks({ chat }, TIP, names) }
          : having(request),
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
    assert.match(archive.files[resultOf(chat)]!, /"text": "x"/);
    assert.deepEqual(Object.keys(JSON.parse(archive.files["INCOMPLETE.json"]!).missing_homes), [
      down,
    ]);
    assert.ok(at(up).some(({ body }) => body.statement?.payload.includes("revoke")));
  });
}

test("a home gets the blocks that it lacks, and cannot spread its own", async (t) => {
  const [common, invented] = ["c0".repeat(32), "1e".repeat(32)];
  const blocking =
    (...accounts: string[]): Answer =>
    (request) =>
      request.path === "/v1/blocks" ? { accounts } : honest()(request);
  const homes = { ae: blocking(common, OTHER), us: blocking("no id") };
  const { me, at } = await session(t, homes);
  const changed = (home: "ae" | "us") =>
    at(home).flatMap(({ path }) => path.match(/^\/v1\/blocks\/(.+)/)?.[1] ?? []);
  // The first list of `us` is malformed, so a later call has to try again.
  await me.inbox();
  const wasAsked = () => at("us").some(({ path }) => path === "/v1/blocks");
  for (let round = 0; round < 500 && !wasAsked(); round++) await sleep(10);
  homes.us = blocking(common, invented);
  for (let round = 0; round < 500 && changed("us").length === 0; round++) {
    await Promise.all([me.inbox(), sleep(10)]);
  }
  assert.deepEqual([changed("ae"), changed("us")], [[], [OTHER]]);
});

test("a block that ends while it is copied does not stay at the other home", async (t) => {
  const lists = [[OTHER]];
  const listing =
    (next: () => string[]): Answer =>
    (request) =>
      request.path === "/v1/blocks" ? { accounts: next() } : honest()(request);
  const homes = { ae: listing(() => lists.pop() ?? []), us: listing(() => []) };
  const { me, at } = await session(t, homes);
  const changes = () =>
    at("us").flatMap(({ path, method }) => (path === `/v1/blocks/${OTHER}` ? [method] : []));
  await me.inbox();
  for (let round = 0; round < 500 && changes().length < 2; round++) await sleep(10);
  assert.deepEqual(changes(), ["PUT", "DELETE"]);
  // The second request follows the answer of the account's home.
  await me.setBlocked(OTHER, false);
  assert.deepEqual(changes().slice(2), ["DELETE", "DELETE"]);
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

test("a home gets the words of a search only after this device has used it", async (t) => {
  const homes = { ae: honest(row()), us: honest(row(US)) };
  const { me, at, store } = await session(t, homes);
  await me.inbox({ previews: true });
  await me.chat(US.chat).history();
  await me.chat(US.chat).markRead();
  await me.setBlocked(OTHER, true);
  assert.equal((await me.search("x", { chats: [US.chat] })).hits.length, 1);
  assert.equal((await me.search("x", { home: "us" })).hits.length, 1);
  const { hits, complete, unusedHomes } = await me.search("secret");
  assert.deepEqual([hits.length, complete, unusedHomes], [1, false, ["us"]]);
  assert.ok(at("us").every(({ body }) => body.words !== "secret"));

  await me.search("x", { includeHomes: ["us"] });
  const devices = [await session(t, homes, ACCOUNT, store)];
  for (const use of [
    (me) => me.chat(US.chat).accept(),
    (me) => me.chat(US.chat).send({ text: "x" }),
    (me) => me.createGroup("x", { home: "us" }),
  ] satisfies ((me: Session) => unknown)[]) {
    devices.push(await session(t, homes));
    await use(devices.at(-1)!.me);
  }
  for (const { me } of devices) {
    const { hits, complete } = await me.search("x");
    assert.deepEqual([hits.length, complete], [2, true]);
  }
});

test("a home can neither prolong a search nor displace the hits of another", async (t) => {
  const hits = [9, 8].map((id) => ({ id, epoch: 0, stored_ms: 2 ** 50 }));
  let step = 1000;
  const us: Answer = async (request) => {
    if (!request.path.endsWith("/search")) return honest(row(US))(request);
    await sleep(100);
    const found = request.body.words === "many" ? hits : [];
    return { hits: found, skipped: [], keys_fetched: 0, next: `0:${step--}` };
  };
  const { me } = await session(t, { ae: honest(row()), us });
  const endless = await me.search("x", { includeHomes: ["us"], timeoutMs: 500 });
  assert.ok(step > 990);
  assert.deepEqual(
    [endless.hits.length, endless.complete, endless.skipped, missing(endless)],
    [1, false, [{ chat: US.chat, code: "home_slow" }], []],
  );
  const crowded = await me.search("many", { limit: 2 });
  assert.ok(crowded.hits.some(({ message }) => message.chat === CHAT));
});

test("a home whose every answer takes two seconds is not missing", async (t) => {
  const us: Answer = (request) => sleep(2_000).then(() => honest(row(US))(request));
  const { me } = await session(t, { ae: honest(row()), us });
  const found = await me.search("x", { includeHomes: ["us"] });
  assert.deepEqual([found.hits.length, found.complete], [2, true]);
});

test("no home can keep a revocation from the others, by a refusal or a false time", async (t) => {
  const date = new Date(Date.now() + 3_600_000).toUTCString();
  for (const refused of [() => true, ({ body }: Asked) => !!body]) {
    const { account, store, serving } = await withChain();
    const ae: Answer = async (request) =>
      refused(request)
        ? problem(403, "forbidden")
        : Response.json(await serving(honest())(request), { headers: { date } });
    const { me, at } = await session(t, { ae, us: serving(honest()) }, account, store);
    assert.deepEqual(missing(await me.revokeDevice(OTHER)), ["ae"]);
    assert.ok(JSON.parse(at("us").at(-1)!.body.statement.payload).restriction.at_ms <= Date.now());
  }
});

test("an account whose home was removed chooses where a dialogue is stored", async (t) => {
  const store = memoryStore();
  const removed = {
    ...store,
    get: async (name: string) =>
      name === IDENTITY
        ? { ...((await store.get(name)) as object), home: "gone" }
        : store.get(name),
  };
  const { me, at } = await session(t, { ae: honest(), us: honest() }, ACCOUNT, removed);
  await assert.rejects(me.dialogue(OTHER), { code: "unknown_home" });
  await me.dialogue(OTHER, { home: "us" });
  const created = at("us").findLast(({ body }) => body.genesis)!;
  assert.equal(JSON.parse(created.body.genesis.payload).genesis.home, "us");
});

const FILE = "f1".repeat(16);
const FAR_MESSAGES = resultOf(US.chat);

/** Opens a session whose homes are honest, except where `changed` gives an answer. */
async function exporting(t: TestContext, changed: Answer, served?: string[]) {
  const { account, store, serving } = await withChain(served);
  const home =
    (own: ReturnType<typeof row>): Answer =>
    async (request) =>
      (await changed(request)) ?? serving(honest(own))(request);
  return session(t, { ae: home(row()), us: home(row(US)) }, account, store);
}
const atUs = ({ host, path }: Asked, end: string) => host === "us.test" && path.endsWith(end);
/** Gives the chat at `us` a file that no message names. */
const withFile =
  (range: () => Response): Answer =>
  (request) => {
    if (atUs(request, "/objects")) return { objects: [{ id: FILE, epoch: 0 }] };
    if (atUs(request, FILE)) return { length: 5, epoch: 0, account: OTHER, name: "..\\a:b.txt" };
    return atUs(request, "/content") ? range() : undefined;
  };

test("an export names a home that the trust file lacks, and what it could not read", async (t) => {
  const exportOf = async (changed: Answer, served?: string[]) =>
    exported((await exporting(t, changed, served)).me);
  const answers = [problem(429, "release_budget"), new Response("hello")];
  const whole = await exportOf(withFile(() => answers.shift()!));
  assert.deepEqual(
    [whole.complete, whole.chats, whole.files["INCOMPLETE.json"]],
    [true, 2, undefined],
  );
  assert.equal(whole.files[`chats/${US.chat}/telegram/files/${FILE}-.._a_b.txt`], "hello");
  const stale = await exportOf(() => undefined, ["ae", "us", "eu"]);
  assert.deepEqual([stale.complete, missing(stale)], [false, ["eu"]]);
  assert.ok(JSON.parse(stale.files["INCOMPLETE.json"]!).missing_homes.eu);

  const lacks = async (item: string, code: string, changed: Answer) => {
    const result = await exportOf(changed);
    const { complete, skipped } = result;
    assert.deepEqual(JSON.parse(result.files["skipped.json"]!), [`${item} at home us: ${code}`]);
    assert.deepEqual(
      [complete, skipped, missing(result)],
      [false, [{ home: "us", item, code }], []],
    );
    return result;
  };
  const answering =
    (end: string, answer: () => unknown): Answer =>
    (request) =>
      atUs(request, end) ? answer() : undefined;
  await lacks(
    `file ${FILE} of chat ${US.chat}`,
    "malformed_answer",
    withFile(() => new Response("he")),
  );
  await lacks(
    `chat ${US.chat}`,
    "not_listed",
    answering("/chats", () => ({ chats: [] })),
  );
  await lacks(
    `chat ${US.chat}`,
    "closed",
    answering("/messages", () => problem(400, "closed")),
  );
  const nested = `{"messages":[{"id":1,"content":${"[".repeat(1e5)}${"]".repeat(1e5)}}]}`;
  await lacks(
    `chat ${US.chat}`,
    "malformed_answer",
    answering("/messages", () => new Response(nested)),
  );
  await lacks("key releases of custodian is", "unavailable", (request) =>
    atUs(request, "/releases") && request.query.get("custodian") === "is"
      ? problem(503, "unavailable")
      : undefined,
  );
  const damaged = await lacks(`message 1 of chat ${US.chat}`, "corrupt", (request) => {
    if (atUs(request, "/chats")) return { chats: listed(row({ ...US, last: 2 })) };
    if (!atUs(request, "/messages")) return undefined;
    return request.query.get("from") === "1"
      ? problem(500, "corrupt")
      : { messages: [stored({ id: 2 })] };
  });
  assert.equal(JSON.parse(damaged.files[FAR_MESSAGES]!).messages[0].id, 2);
});

test("an export has chats outside the inbox, subscriptions and exact numbers", async (t) => {
  const channel = row({ ...chatAt("us", "channel", OTHER), kind: "channel", role: "subscriber" });
  const fields = ['"n": 9007199254740993', '"text": "\\" 12345678901234567 \\\\"', '"f": -1.5'];
  // A long number is no name.
  const content = `{${fields.join()},"from":12345678901234567}`;
  const line = JSON.stringify(stored({ account: OTHER, content: 0 })).replace(/0}$/, `${content}}`);
  const { me } = await exporting(t, (request) => {
    if (atUs(request, "/sync")) return inbox(channel);
    return atUs(request, "/messages") ? new Response(`{"messages":[${line}]}`) : undefined;
  });
  const { complete, chats, subscriptions, files } = await exported(me);
  assert.deepEqual([complete, chats, subscriptions], [true, 2, 1]);
  for (const field of fields) assert.ok(files[FAR_MESSAGES]!.includes(field), field);
  assert.equal(JSON.parse(files[FAR_MESSAGES]!).messages[0].from, `account ${OTHER}`);
  assert.equal(JSON.parse(files["marks.json"]!).at(-1).chat, channel.chat);
});

test("a home cannot stall an export with endless pages, data or waits", async (t) => {
  const endless =
    (host: string, text: string | undefined): Answer =>
    ({ host: at, path, query }) => {
      if (at !== host) return undefined;
      if (path === "/v1/chats")
        return { chats: listed(row({ ...(at === "us.test" && US), last: 2 ** 40 })) };
      if (!path.endsWith("/messages")) return undefined;
      const id = Number(query.get("from"));
      return { messages: text ? [stored({ id, content: { text } })] : [], next: id + 1 };
    };
  const waiting: Answer = (request) =>
    atUs(request, "/messages") ? problem(429, "account_budget", { retry_ms: 1e6 }) : undefined;
  const onProgress = ({ waitsUntilMs, skipHome }: ExportProgress) => waitsUntilMs && skipHome();
  for (const [home, reason, changed, options] of [
    ["us", /pages have no data/, endless("us.test", undefined), {}],
    [
      "ae",
      /used up its data/,
      endless("one.test", "x".repeat(1e4)),
      { homeLimits: { bytes: 1e5 } },
    ],
    ["us", /used up its time/, waiting, { homeLimits: { ms: 2_000 } }],
    ["us", /was stopped/, waiting, { onProgress }],
  ] as const) {
    const result = await exported((await exporting(t, changed)).me, options);
    assert.deepEqual([result.complete, missing(result)], [false, [home]]);
    assert.match(result.missingHomes[0]!.error.message, reason);
    assert.match(result.files[resultOf(home === "us" ? CHAT : US.chat)]!, /"text": "x"/);
    // A chat that is cut short is still valid JSON.
    JSON.parse(result.files[resultOf(home === "us" ? US.chat : CHAT)] ?? "{}");
  }
});

test("an export continues an earlier one, and reads only what is missing, changed or damaged", async (t) => {
  let changed: Answer = withFile(() => new Response("hello"));
  const { me, at } = await exporting(t, (request) => changed(request));
  /** Returns the homes that were asked for content. */
  const continued = async (zip: Buffer) => {
    const before = { ae: at("ae").length, us: at("us").length };
    const result = await exported(me, { previous: new Blob([zip as Uint8Array<ArrayBuffer>]) });
    const asked = (["ae", "us"] as const).filter((home) =>
      at(home)
        .slice(before[home])
        .some(({ path }) => /\/(messages|content)/.test(path)),
    );
    assert.deepEqual([result.complete, result.chats], [true, 2]);
    assert.ok(Object.values(result.files).includes("hello"));
    return { ...result, asked };
  };
  const half = await exported(me, { onProgress: ({ home, finish }) => home === "us" && finish() });
  assert.deepEqual([half.chats, missing(half)], [1, ["us"]]);
  const whole = await continued(half.zip);
  assert.deepEqual(whole.asked, ["us"]);
  const again = await continued(whole.zip);
  assert.deepEqual([again.asked, again.files[FAR_MESSAGES]], [[], whole.files[FAR_MESSAGES]]);

  const altered = (text: string) => {
    const zip = Buffer.from(whole.zip);
    zip[zip.lastIndexOf(text)]! ^= 1;
    return zip;
  };
  assert.deepEqual((await continued(altered("hello"))).asked, ["us"]);
  await assert.rejects(continued(altered("made_ms")), { code: "export_changed" });
  await assert.rejects(continued(whole.zip.subarray(0, -1)), { code: "export_changed" });
  const same = changed;
  changed = (request) =>
    atUs(request, "/sync") ? inbox(row({ ...US, position: "1.1.0.00000000" })) : same(request);
  assert.deepEqual((await continued(whole.zip)).asked, ["us"]);
});

test("an estimate counts the wait for a quorum's budgets, and needs no key", async (t) => {
  const estimate = async (extra: (device: string) => object[]) => {
    const { me, at } = await exporting(t, (request) => {
      if (atUs(request, "/chats")) return { chats: [{ ...listed(row(US))[0], epochs: 5119 }] };
      if (!atUs(request, "/releases")) return undefined;
      const keys = request.query.get("custodian") === "sg" ? 0 : 3072;
      return { releases: [], budget: { ...BUDGET, keys, extra: extra(me.device) } };
    });
    const result = await me.estimateExport();
    assert.ok(at("us").every(({ grant }) => !grant?.chats.length));
    return result;
  };
  const allowed = (export_device: string) => [{ export_device, keys: 9000, keys_per_hour: 0 }];
  const slow = await estimate(() => allowed(OTHER));
  assert.deepEqual([slow.chats, slow.keys, Math.round(slow.durationMs / 60_000)], [2, 5122, 180]);
  assert.match(slow.askOfficers[0]!, /propose ch .* allow-export .* --keys 6656$/);
  const quick = await estimate(allowed);
  assert.deepEqual([quick.durationMs, quick.askOfficers], [quick.transferMs, []]);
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
