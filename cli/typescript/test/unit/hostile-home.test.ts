import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { canonical as spell } from "../../src/core/payload.ts";
import {
  DELETION,
  MEMBERSHIP,
  accountId,
  deviceId,
  signStatement,
  statementHash,
} from "../../src/core/statement.ts";
import { type Change, Quorate, memoryStore } from "../../src/index.ts";
import { Quorate as NodeQuorate } from "../../src/node/index.ts";
import {
  ACCOUNT,
  type Asked,
  CHAT,
  DEPLOYMENT,
  OPENED,
  OTHER,
  accountViews,
  acks,
  canonical,
  chatAt,
  events,
  inbox,
  logKey,
  problem,
  row,
  sessionAt,
  stored,
  trustFile,
} from "./fake-home.ts";

const MALFORMED = { kind: "unverified", code: "malformed_answer" };
const TIP = { number: 3, hash: "aa".repeat(32) };
const tipOf = ({ payload }: { payload: string }) => ({
  number: JSON.parse(payload).statement.number,
  hash: statementHash(payload),
});

test("a row must fit its genesis to count as a dialogue, as settings or as an archive", async () => {
  const withGenesis = (creator: string, kind: unknown, fields: object) =>
    row({ ...chatAt("ae", kind, creator), ...fields });
  const dialogue = withGenesis(
    OTHER,
    { dialogue: { with: ACCOUNT } },
    { kind: "dialogue", partner: OTHER },
  );
  const chatsOf = async (row: object) => (await sessionAt(() => inbox(row))).me.chats();
  assert.equal((await chatsOf(dialogue))[0]?.partner, OTHER);
  assert.equal((await chatsOf(withGenesis(ACCOUNT, "settings", { kind: "settings" }))).length, 0);
  assert.equal((await chatsOf(withGenesis(ACCOUNT, "archive", { kind: "archive" }))).length, 0);
  for (const forged of [
    { ...dialogue, partner: CHAT },
    { ...dialogue, chat: CHAT },
    { ...dialogue, kind: "settings", partner: null },
    withGenesis(OTHER, { dialogue: { with: CHAT } }, { kind: "dialogue", partner: OTHER }),
    withGenesis(OTHER, "settings", { kind: "settings" }),
    withGenesis(ACCOUNT, "group", { kind: "settings" }),
    withGenesis(ACCOUNT, "settings", { kind: "group" }),
    withGenesis(OTHER, "archive", { kind: "archive" }),
    withGenesis(ACCOUNT, "group", { kind: "archive" }),
    row({ partner: OTHER }),
    row({ genesis: undefined }),
    row(chatAt("us")),
    row({ chat: "../blocks" }),
    row({ last: 2 ** 63 }),
  ]) {
    await assert.rejects(chatsOf(forged), MALFORMED);
  }
});

test("an authority cannot avoid the warning about a name by spelling it differently", async () => {
  const [former, shouted] = [OTHER, CHAT];
  const names = [
    { account: former, username: "bo" },
    { account: shouted, username: "Bo", display_name: "@bo" },
  ];
  const { me } = await sessionAt(({ path }) => (path === "/v1/calls" ? { names } : inbox()));
  assert.equal((await me.person(former)).label, "@bo");
  const { label, formerAccount } = await me.person(shouted);
  assert.deepEqual([label, formerAccount], ["bo", former]);
});

test("endless answers end", async () => {
  const endless = (start: string) =>
    new Response(
      new ReadableStream({
        start: (controller) => controller.enqueue(Buffer.from(start)),
        pull: (controller) => controller.enqueue(Buffer.alloc(1 << 20, "a")),
      }),
    );
  const { me } = await sessionAt(() => endless("data: "));
  await assert.rejects(me.chat(CHAT).history(), /more than \d+ bytes/);
  await assert.rejects(me.chats(), /does not end/);
  const stuck = await sessionAt(() => ({ messages: [], next: 1 }));
  await assert.rejects(stuck.me.chat(CHAT).history({ after: 0 }), /does not advance/);
  const broken = await sessionAt(() => events(OPENED));
  await assert.rejects(broken.me.chats(), { kind: "offline" });
});

test("a deletion names only what the user chose", async () => {
  const files = { "quorate:files": { file: "f1".repeat(16), photo: "f2".repeat(16) } };
  const { me, asked } = await sessionAt(({ path, query }) => {
    if (path.endsWith("/plan"))
      return {
        epochs: [[2, 1]],
        is_admin: false,
        pending: true,
        what: "chat",
        messages: [1, 2, 3],
      };
    if (path.endsWith("/objects")) {
      const id = query.get("after")!.slice(0, 2).repeat(16);
      return {
        objects: [{ id, opened: true, account: id.endsWith("f1") ? ACCOUNT : OTHER }],
        next: id,
      };
    }
    if (path.endsWith("/deletions"))
      return {
        id: OTHER,
        level: "purged",
        recorded_ms: 1,
        kept_by_others: false,
        waits_for: [],
        keys: [],
      };
    return stored({ id: 7, content: files });
  });
  await assert.rejects(me.chat(CHAT).message(6), MALFORMED);
  const deletion = await (await me.chat(CHAT).message(7))!.delete();
  const { payload } = asked.at(-1)!.body.statement;
  const { what, messages, objects, epochs, pending } = JSON.parse(payload);
  assert.deepEqual(
    [what, messages, objects, epochs, pending],
    ["own", [7], ["f1".repeat(16)], [[2, 1]], false],
  );
  assert.deepEqual([deletion.id, deletion.level], [statementHash(payload), "hidden"]);
  assert.equal(deletion.statement, payload);
});

test("a chat of a later version is listed, and nothing is signed for it", async () => {
  const later = [
    row({ ...chatAt("ae", "forum"), kind: "forum" }),
    row(chatAt("ae", "group", ACCOUNT, ["sealed"])),
  ];
  const { me, asked } = await sessionAt(({ path }) =>
    path === "/v1/sync"
      ? inbox(row(), ...later)
      : (later.find(({ chat }) => path === `/v1/chats/${chat}/head`) ?? stored({ id: 0 })),
  );
  const send = (chat: string) =>
    assert.rejects(me.chat(chat).send({ text: "x" }), { code: "update_needed" });
  // The first is checked before the inbox has arrived.
  await send(later[0]!.chat);
  const codes = (await me.inbox()).map(({ error }) => error?.code);
  assert.deepEqual(codes.sort(), ["update_needed", "update_needed", undefined]);
  await send(later[1]!.chat);
  assert.ok(asked.every(({ grant }) => later.every(({ chat }) => !grant?.chats.includes(chat))));
  me.close();
});

test("a home that hides a chat's genesis gets no content for it", async () => {
  const { chat } = chatAt("ae", "group", ACCOUNT, ["sealed"]);
  const { me, asked } = await sessionAt(({ path }) => {
    if (path.endsWith("/head")) return problem(404, "not_found");
    return path.endsWith("/messages") ? { messages: [stored()] } : stored();
  });
  const hidden = me.chat(chat);
  const read = [(await hidden.message(1))!, (await hidden.history()).messages[0]!];
  const writes = [
    () => hidden.send({ text: "y" }),
    () => hidden.rename("y"),
    ...read.map((message) => () => message.edit({ text: "y" })),
  ];
  for (const write of writes) await assert.rejects(write(), { code: "not_found" });
  assert.ok(asked.every(({ method }) => method === "GET"));
});

test("a removal counts only with valid signatures of a blocking set", async () => {
  const remove = async (sign: (tip: typeof TIP) => Promise<object[]>) => {
    const { me } = await sessionAt(async ({ body }) =>
      body ? { acks: await sign(tipOf(body.statement)) } : { ...TIP, members: [] },
    );
    return me.chat(CHAT).remove(OTHER);
  };
  assert.equal((await remove((tip) => acks({ chat: CHAT }, tip))).assurance, "confirmed");
  assert.deepEqual(await remove((tip) => acks({ chat: CHAT }, tip, ["ch", "sg"])), {
    assurance: "in_force",
    signed: ["ch", "sg"],
    missing: ["is"],
  });
  for (const sign of [
    (tip) => acks({ chat: CHAT }, tip, ["ch", "ch", "nz"]),
    (tip) => acks({ chat: OTHER }, tip),
    (tip) => acks({ account: CHAT }, tip),
    () => acks({ chat: CHAT }, TIP),
    async (tip) => (await acks({ chat: CHAT }, TIP)).map((ack) => ({ ...ack, ...tip })),
  ] satisfies Parameters<typeof remove>[0][]) {
    await assert.rejects(remove(sign), { code: "statement_not_done" });
  }
});

test("a home that repeats a tip and a time cannot have an old removal signed again", async () => {
  const nonces = new Set<string>();
  const { me } = await sessionAt(async ({ body }) => {
    if (!body) return { ...TIP, members: [] };
    nonces.add(JSON.parse(body.statement.payload).statement.nonce);
    return { acks: await acks({ chat: CHAT }, tipOf(body.statement)) };
  });
  for (let n = 0; n < 2; n++) await me.chat(CHAT).remove(OTHER);
  assert.equal(nonces.size, 2);
});

test("access and timers need a quorum, and other changes only a blocking set", async () => {
  const names = ["ch", "is", "nz", "sg"];
  const trust = { ...trustFile, policies: [{ canonical: canonical(3, names), text: "any 3" }] };
  for (const signers of [2, 3]) {
    const answer = async ({ body }: Asked) =>
      body
        ? { acks: await acks({ chat: CHAT }, tipOf(body.statement), names.slice(0, signers)) }
        : { ...TIP, members: [], epochs: 1, next_epoch: 1 };
    const chat = (await sessionAt(answer, ACCOUNT, undefined, trust)).me.chat(CHAT);
    await chat.remove(OTHER);
    for (const change of [
      () => chat.setTimer(10),
      () => chat.setTimer(undefined),
      () => chat.add(OTHER),
      () => chat.invite(),
    ])
      await (signers < 3 ? assert.rejects(change(), { code: "statement_not_done" }) : change());
  }
});

test("after an unknown outcome, a later session submits the same statement", async () => {
  const store = memoryStore();
  const first = await sessionAt(
    ({ body }) =>
      body ? problem(503, "timeout", { outcome: "unknown" }) : { ...TIP, members: [] },
    ACCOUNT,
    store,
  );
  await assert.rejects(first.me.chat(CHAT).leave(), { kind: "unknown_outcome" });
  const second = await sessionAt(
    async ({ body, query }) => ({
      acks: await acks(
        { chat: CHAT },
        { ...tipOf(body.statement), challenge: query.get("challenge")! },
      ),
    }),
    ACCOUNT,
    store,
  );
  await second.me.chat(CHAT).leave();
  assert.deepEqual(
    second.asked.map(({ body }) => body),
    [first.asked.at(-1)?.body],
  );
});

test("a home cannot report a retry as done with earlier acknowledgements", async () => {
  for (const challenge of [undefined, "07".repeat(16)]) {
    let earlier: object | undefined;
    const { me } = await sessionAt(async ({ body }) => {
      if (!body) return earlier ? problem(403, "refused") : { ...TIP, members: [] };
      if (earlier) return earlier;
      earlier = { acks: await acks({ chat: CHAT }, { ...tipOf(body.statement), challenge }) };
      return Response.json({});
    });
    await assert.rejects(me.chat(CHAT).remove(OTHER), MALFORMED);
    // The client goes on to sign a new statement, for which it asks for the tip.
    await assert.rejects(me.chat(CHAT).remove(OTHER), { code: "refused" });
  }
});

test("a home cannot hide a device from the chain that custodians signed", async () => {
  const store = memoryStore();
  const { publicKey } = await store.createKey("key");
  const expires_ms = Date.now() + 2 ** 31;
  const genesis = spell({
    genesis: {
      requires: [],
      home: "ae",
      authorities: [],
      device: publicKey,
      expires_ms,
      created_ms: 1,
    },
  });
  const account = accountId(genesis);
  const next = (change: object) =>
    spell({
      statement: { account, number: 1, previous: statementHash(genesis), at_ms: 2, change },
    });
  const [added, harmless] = [
    next({ add_device: { public: `ed25519:${OTHER}`, expires_ms, by: deviceId(publicKey) } }),
    next({ renew: { device: deviceId(publicKey), expires_ms } }),
  ];
  const tip = tipOf({ payload: added });
  const noticesOf = async (payloads: string[], claimed = tip) => {
    const answer = async ({ query }: Asked) => ({
      ...claimed,
      statements: payloads
        .slice(Number(query.get("from")))
        .map((payload) => ({ payload, signatures: [] })),
      ...(await accountViews(account, tip)),
    });
    return (await sessionAt(answer, account, store)).me.notices();
  };
  assert.deepEqual(await noticesOf([genesis, added]), [
    { id: tip.hash, kind: "device_added", device: deviceId(`ed25519:${OTHER}`), atMs: 2 },
  ]);
  await assert.rejects(noticesOf([genesis]), MALFORMED);
  await assert.rejects(noticesOf([genesis, harmless]), MALFORMED);
  await assert.rejects(noticesOf([genesis, harmless], tipOf({ payload: harmless })), {
    code: "statement_not_done",
  });
});

test("grants follow the home's clock, but at most five minutes into the future", async () => {
  const skewOf = async (minutes: number) => {
    const homeMs = Date.now() + minutes * 60_000;
    const date = new Date(homeMs).toUTCString();
    const { me, asked } = await sessionAt(() => problem(401, "grant_expired", {}, { date }));
    await assert.rejects(me.chat(CHAT).members(), { code: "grant_expired" });
    return Math.round((asked.at(-1)!.grant.nbf * 1000 + 60_000 - Date.now()) / 60_000);
  };
  assert.deepEqual([await skewOf(-1800), await skewOf(3), await skewOf(60)], [-1800, 3, 5]);
});

test("a write moves to the next node with the same key, and a missing quorum is not retried", async () => {
  const quorum = {
    answered: ["sg"],
    refused: [["ch", "frozen"]],
    frozen: ["ch"],
    lied: [],
    unreachable: ["is"],
    would_suffice: [["ch"]],
  };
  const { me, asked } = await sessionAt(({ host, body }) => {
    if (host === "one.test") return new Response("Bad Gateway", { status: 502 });
    return body
      ? { messages: [{ id: 1, revision: 0, at_ms: 1 }] }
      : problem(503, "quorum_refused", { quorum, retry_ms: 1 });
  });
  await me.chat(CHAT).send({ text: "x" });
  assert.deepEqual(asked[0]?.body, asked[1]?.body);
  await assert.rejects(me.chat(CHAT).history(), { kind: "quorum" });
  assert.deepEqual(
    asked.map(({ host }) => host),
    ["one.test", "two.test", "two.test"],
  );
});

test("changes read nothing while nobody takes them, and begin again after a restore", async () => {
  const streams: ReadableStreamDefaultController[] = [];
  const push = (...all: object[]) =>
    all.forEach((event) =>
      streams.at(-1)?.enqueue(Buffer.from(`data: ${JSON.stringify(event)}\n\n`)),
    );
  const { me, asked } = await sessionAt(({ path, query }) => {
    if (path === "/v1/sync") {
      const body = new ReadableStream({ start: (controller) => void streams.push(controller) });
      push(
        { ...OPENED, restored_ms: streams.length },
        { event: "chat", row: row() },
        { event: "synced" },
      );
      return new Response(body);
    }
    if (!path.endsWith("/messages")) return problem(404, "not_found");
    const from = Number(query.get("from"));
    return {
      messages: Array.from({ length: 64 }, (_, n) => stored({ id: from + n })),
      next: from + 64,
    };
  });
  const changes = me.changes();
  const next = async (): Promise<Change> => (await changes.next()).value;
  assert.equal((await next()).type, "online");
  push({ event: "chat", row: row({ last: 1_000_000 }) });
  const ids = [];
  while (ids.length < 100) {
    const change = await next();
    if (change.type === "message") ids.push(change.message.id);
  }
  await sleep(100);
  assert.deepEqual(
    ids,
    ids.map((_, n) => n + 2),
  );
  assert.ok(asked.filter(({ path }) => path.endsWith("/messages")).length <= 7);
  streams[0]?.close();
  await sleep(100);
  for (let change; (change = await next()).type !== "reset";)
    assert.notEqual(change.type, "offline");
  me.close();
  assert.equal((await changes.next()).done, true);
});

test("an authority cannot send the user to a script, and grants never travel unencrypted", async () => {
  const fetch = async () => Response.json({ url: "javascript:alert(1)" });
  const q = await NodeQuorate.connect("https://one.test", {
    trust: trustFile,
    store: memoryStore(),
    fetch,
  });
  await assert.rejects(
    q.signIn({ provider: "p", openLogin: () => assert.fail("it was opened") }),
    /not an https address/,
  );
  await assert.rejects(
    Quorate.connect("http://one.test", { trust: trustFile }),
    /not an https address/,
  );
  await assert.rejects(Quorate.connect("https://one.test", { trust: "{}" }), { code: "trust" });
});

test("a ticket goes only to the service and from the device that its redirect names", async () => {
  /** Returns the code of the error. The service answers each ticket with `redeemed`. */
  const returnWith = async (edit: (query: string) => string) => {
    const fetch: typeof globalThis.fetch = async (_, init) => {
      const { payload, signatures } = JSON.parse(init?.body as string);
      const { start } = JSON.parse(payload).call;
      if (!start) return problem(403, "redeemed");
      const query = `ticket=t&iss=https%3A%2F%2Fid.test&device=${deviceId(signatures[0].key)}`;
      return Response.json({ url: `${start.return_to}?state=${start.state}&${edit(query)}` });
    };
    const q = await NodeQuorate.connect("https://one.test", {
      trust: trustFile,
      store: memoryStore(),
      fetch,
    });
    const openLogin = async (url: string) => void (await globalThis.fetch(url));
    return q.signIn({ provider: "p", openLogin }).catch(({ code }) => code);
  };
  assert.equal(await returnWith((query) => query), "redeemed");
  for (const [from, to] of [
    [/id\.test/, "id.test.other"],
    [/iss=/, "x="],
    [/device=.*/, `device=${OTHER}`],
    [/device=/, "x="],
    [/$/, "&iss=other"],
    [/$/, "&x=?&iss=other"],
    [/ticket=t&iss=/, "error=denied&iss=other"],
  ] as const) {
    assert.equal(await returnWith((query) => query.replace(from, to)), "login_mix_up", to);
  }
});

test("a login by code shows only the page of the device's own service", async () => {
  const fetch = async () => Response.json({ url: "https://other.test/code", code: "AB" });
  const q = await NodeQuorate.connect("https://one.test", {
    trust: trustFile,
    store: memoryStore(),
    fetch,
  });
  const openLogin = (url: string) => Promise.reject(new Error(url));
  await assert.rejects(q.signIn({ provider: "p", withCode: true, openLogin }), {
    message: "https://id.test/code?provider=p",
  });
});

const stolen = await logKey("st");
const REMOVAL = { statement: { chat: CHAT, at_ms: 1, change: { remove: { account: OTHER } } } };
const removal = await signStatement(MEMBERSHIP, DEPLOYMENT, REMOVAL, [stolen]);

test("a home cannot invent a change of a device", async () => {
  const deletion = await signStatement(DELETION, DEPLOYMENT, { chat: CHAT, at_ms: 2 }, [stolen]);
  const statements = [
    removal,
    deletion,
    { ...removal, signatures: [] },
    { ...removal, payload: removal.payload.replace(OTHER, ACCOUNT) },
    await signStatement(MEMBERSHIP, DEPLOYMENT, REMOVAL, [await logKey("ho")]),
  ];
  const { me } = await sessionAt(() => ({ statements, pending_deletions: statements }));
  const changes = await me.changesOf([deviceId(stolen.publicKey)]);
  assert.deepEqual(
    changes.map(({ kind, accounts }) => [kind, accounts]),
    [
      ["deletion", []],
      ["remove", [OTHER]],
    ],
  );
});

test("a list of changes that is too long or breaks off keeps what was read", async () => {
  const page = { statements: [removal], pending_deletions: [], next: "00" };
  for (const [length, code] of [
    [1024, "too_many_changes"],
    [1, "refused"],
  ] as const) {
    const { me } = await sessionAt(({ query }) =>
      code === "refused" && query.has("after") ? problem(403, code) : page,
    );
    const changes = await me.changesOf([deviceId(stolen.publicKey)]);
    assert.deepEqual([changes.length, changes.missingHomes[0]?.error.code], [length, code]);
  }
});
