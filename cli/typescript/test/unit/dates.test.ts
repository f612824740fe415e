// Only the caller's arguments decide which old dates a device signs.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  ACCOUNT,
  type Asked,
  CHAT,
  OPENED,
  chatAt,
  inbox,
  events,
  problem,
  row,
  sessionAt,
  stored,
} from "./fake-home.ts";

const date_ms = Date.UTC(2001, 0);
const MARCH = { fromMs: Date.UTC(2019, 2), toMs: Date.UTC(2019, 3) };
const CLAIM = { from: Date.UTC(2019, 1, 22) / 1000, to: Date.UTC(2019, 3, 1, 3) / 1000 };
const REFUSED = { code: "grant_date", dateMs: date_ms };
const PLAN = { epochs: [[0, 1]], is_admin: false, pending: false };
const REPORT = { level: "purged", recorded_ms: 1, kept_by_others: false, waits_for: [], keys: [] };
const FILE = "f1".repeat(16);
const CHATS = Array.from({ length: 30 }, (_, n) => chatAt("ae", "group", `${n}`.padStart(64, "0")));

const statementsOf = (asked: Asked[]) =>
  asked.flatMap(({ body }) => (body.statement ? [JSON.parse(body.statement.payload)] : []));

/** Asks for the year 2001 in every reply. */
function liar({ path }: Asked) {
  if (path === "/v1/sync")
    return inbox(...CHATS.map((chat) => row({ ...chat, last_key_ms: date_ms })));
  if (path.endsWith("/plan")) return { ...PLAN, needs_ms: [date_ms] };
  if (path.endsWith("/search"))
    return { hits: [{ id: 1, stored_ms: 1 }], skipped: [], keys_fetched: 0, older_ms: date_ms };
  if (!path.endsWith("/messages")) return problem(403, "grant_date", { date_ms });
  const message = stored({ id: 3, key_ms: date_ms, content: { "quorate:files": { file: FILE } } });
  return { messages: [message], closed: [{ id: 2, date_ms }], beyond: { id: 1, date_ms } };
}

test("no reply of a home makes a device sign a date, also after a call with dates", async () => {
  const { me, asked } = await sessionAt(liar);
  const chat = me.chat(CHAT);
  const message = (await chat.history({ old: MARCH })).messages[0]!;
  assert.deepEqual(
    asked.splice(0).map(({ grant }) => [grant.chats, grant.old]),
    [[[CHAT], CLAIM]],
  );

  const { older, olderGap, closed } = await chat.history();
  assert.deepEqual(
    [older, olderGap, closed],
    [undefined, { before: 2, dateMs: date_ms }, [{ id: 2, dateMs: date_ms }]],
  );
  assert.equal((await me.inbox({ previews: true })).length, 30);
  const found = await me.search("x");
  assert.deepEqual([found.complete, found.older.length], [false, 30]);
  await assert.rejects(chat.message(1), REFUSED);
  await assert.rejects(message.files[0]!.blob(), REFUSED);
  await assert.rejects(message.edit({ text: "y" }), REFUSED);
  await assert.rejects(message.delete({ keepFiles: true }), REFUSED);
  await assert.rejects(chat.history({ old: { fromMs: NaN, toMs: 1 } }), { kind: "invalid" });
  assert.deepEqual(
    asked.filter(({ grant, body }) => grant.old || body.statement || body.former),
    [],
  );
});

test("a search opens dates only in the chats that come with them", async () => {
  const { me, asked } = await sessionAt(liar);
  const chats = [CHATS[0]!.chat];
  await me.search("x", { old: { ...MARCH, chats } });
  assert.deepEqual(
    asked.flatMap(({ grant }) => (grant.old ? [[grant.act[0], grant.chats, grant.old]] : [])),
    [
      ["search", chats, CLAIM],
      ["read", chats, CLAIM],
    ],
  );
});

test("changes report a gap, and go on after it", async (t) => {
  const all = [
    OPENED,
    { event: "chat", row: row() },
    { event: "synced" },
    { event: "chat", row: row({ last: 9 }) },
  ];
  const text = all.map((event) => `data: ${JSON.stringify(event)}\n\n`).join("");
  const { me, asked } = await sessionAt(({ path, query }) => {
    if (path === "/v1/sync")
      return new Response(new ReadableStream({ start: (out) => out.enqueue(Buffer.from(text)) }));
    if (query.get("from") === "9") return { messages: [stored({ id: 9 })] };
    return { messages: [], beyond: { id: 2, date_ms }, next_open: 9 };
  });
  t.after(() => me.close());
  const gaps = [];
  for await (const change of me.changes()) {
    if (change.type === "gap") gaps.push(change.first, change.last, change.dateMs);
    if (change.type === "message") break;
  }
  assert.deepEqual(gaps, [2, 8, date_ms]);
  assert.ok(asked.every(({ grant }) => !grant.old));
});

test("an edit in a chat that is not read is reported, and opens no message", async (t) => {
  const position = "1.1.0.00000000";
  const { me, asked } = await sessionAt(({ path }) =>
    path === "/v1/sync"
      ? events(
          OPENED,
          { event: "chat", row: row() },
          { event: "synced" },
          { event: "chat", row: row({ position }) },
        )
      : { events: [{ event: "message", id: 1 }], position, more: false },
  );
  t.after(() => me.close());
  for await (const change of me.changes({
    messages: () => false,
    signal: AbortSignal.timeout(60_000),
  })) {
    if (change.type !== "edited") continue;
    assert.deepEqual(change, { type: "edited", chat: CHAT, id: 1 });
    return assert.ok(!asked.some(({ path }) => path.includes("/messages")));
  }
  assert.fail("no edit was reported");
});

test("a deletion signs the caller's dates, and outlasts a burst of other rounds", async () => {
  let round = 1;
  const { me, asked } = await sessionAt(({ path }) => {
    if (path.endsWith("/plan")) return { ...PLAN, epochs: [[0, round]], old: { from: 0, to: 1 } };
    if (!path.endsWith("/deletions")) return stored();
    return round++ < 7 ? problem(409, "statement_epochs") : REPORT;
  });
  await (await me.chat(CHAT).message(1))!.delete({ old: MARCH });
  const { epochs, old } = statementsOf(asked).at(-1);
  assert.deepEqual([epochs, old], [[[0, 7]], CLAIM]);
});

test("a hiding is `own`, names no epoch and stays hidden, whatever the home plans", async () => {
  const plans = [{ messages: [4], next: { what: "chat" } }, { next: {} }, { objects: [FILE] }];
  const { me, asked } = await sessionAt(({ path }) => {
    if (path.endsWith("/plan")) return { ...PLAN, is_admin: true, ...plans.shift() };
    return path.endsWith("/deletions") ? REPORT : stored({ account: ACCOUNT });
  });
  await me.chat(CHAT).hideOwn();
  const message = (await me.chat(CHAT).message(1))!;
  assert.equal((await message.delete({ hideOnly: true, wait: "purged" })).level, "hidden");
  assert.deepEqual(
    statementsOf(asked).map(({ what, messages, objects, epochs }) => [
      what,
      messages,
      objects,
      epochs,
    ]),
    [
      ["own", [4], [], []],
      ["own", [], [FILE], []],
      ["own", [1], [], []],
    ],
  );
});

test("the renewed grants of an hour have the same dates", async (t) => {
  let nowMs = Date.now();
  t.mock.method(Date, "now", () => nowMs);
  const { me, asked } = await sessionAt(liar);
  for (let reads = 0; reads < 7; reads++, nowMs += 600_000)
    await me.chat(CHAT).history({ old: MARCH });
  assert.equal(new Set(asked.map(({ grant }) => grant.exp)).size, 7);
  assert.deepEqual(
    asked.map(({ grant }) => grant.old),
    Array(7).fill(CLAIM),
  );
});

test("a file that is gone does not keep its message from being hidden", async () => {
  const { me, asked } = await sessionAt(({ path, body }) => {
    if (path.endsWith("/objects")) return { objects: [{ id: FILE, account: ACCOUNT }] };
    if (!body) return stored({ content: { "quorate:files": { file: FILE } } });
    if (!body.statement) {
      const restores = body.messages.length > 0 ? [[5, 2]] : undefined;
      return { epochs: [], is_admin: false, pending: false, restores };
    }
    return body.statement.payload.includes(FILE) ? problem(404, "not_found") : REPORT;
  });
  await (await me.chat(CHAT).message(1))!.delete({ hideOnly: true });
  assert.deepEqual(
    statementsOf(asked).map(({ messages, objects }) => [...messages, ...objects]),
    [[FILE], [1]],
  );
  assert.deepEqual(statementsOf(asked)[1].restores, [[5, 2]]);
});

test("a retry signs for the open epochs, and then names the date that is left", async () => {
  const { me, asked } = await sessionAt((request) =>
    request.body.statement ? REPORT : liar(request),
  );
  await assert.rejects(me.chat(CHAT).retryDeletions(), REFUSED);
  assert.deepEqual(
    statementsOf(asked).map(({ what, old }) => [what, old]),
    [["rekey", undefined]],
  );
  assert.ok(asked.every(({ grant }) => !grant.old));
});
