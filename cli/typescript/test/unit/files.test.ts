// A message's files go with it, and no others.

import assert from "node:assert/strict";
import { test } from "node:test";
import { canonical } from "../../src/core/payload.ts";
import { chatId } from "../../src/core/statement.ts";
import { ACCOUNT, CHAT, OTHER, inbox, problem, row, sessionAt, stored } from "./fake-home.ts";

const REPORT = { level: "hidden", recorded_ms: 1, kept_by_others: false, waits_for: [], keys: [] };
const idOf = (n: number) => n.toString(16).padStart(4, "0").repeat(8);
const range = (first: number, count: number) =>
  Array.from({ length: count }, (_, n) => idOf(first + n));
const naming = (ids: string[]) => ({ "quorate:files": { ...ids } });
const OWN = range(1, 40);
/** Another account's old file, and one from before the membership. */
const [FOREIGN, EARLY] = range(100, 2) as [string, string];
/** The files that the home has attached to this message, and to another one. */
const [ATTACHED, OF_OTHER] = range(110, 2) as [string, string];

/** Returns a message that names `ids`, and a function that lists what was deleted. */
async function messageWith(ids: string[], epochs = [[0, 1]]) {
  const { me, asked } = await sessionAt(({ method, path, query }) => {
    if (path.endsWith("/plan")) return { epochs, is_admin: true, pending: false };
    if (path.endsWith("/deletions")) return REPORT;
    if (path.endsWith("/proof")) return { deletion: REPORT, attestations: [] };
    if (path.endsWith(FOREIGN)) return problem(403, "grant_date", { date_ms: 1 });
    if (path.endsWith(EARLY)) return problem(403, "epoch_before_membership");
    if (method === "PUT") return { id: 1, revision: 1, at_ms: 1 };
    if (!path.endsWith("/objects")) return stored({ content: naming(ids) });
    const id = [...OWN, FOREIGN, EARLY, ATTACHED, OF_OTHER].find(
      (each) => each > query.get("after")!,
    );
    const [account, message] = [
      id === FOREIGN ? OTHER : ACCOUNT,
      { [ATTACHED]: 1, [OF_OTHER]: 2 }[id!],
    ];
    const object = { id, account, message, opened: id !== FOREIGN && id !== EARLY };
    return { objects: id ? [object] : [], next: id };
  });
  const deleted = () =>
    asked
      .flatMap(({ body }) => body.statement ?? body.former ?? [])
      .map(({ payload }) => JSON.parse(payload))
      .map(({ what, messages, objects }) => [what, ...messages, ...objects]);
  return { message: (await me.chat(CHAT).message(1))!, deleted, asked };
}

test("all own files go no later than their message, and no other file holds it up", async () => {
  const { message, deleted, asked } = await messageWith([
    ...range(200, 5_000),
    EARLY,
    FOREIGN,
    ...OWN,
  ]);
  await message.delete();
  assert.deepEqual(deleted(), [
    ["anyone", ...OWN.slice(32)],
    ["anyone", 1, ...OWN.slice(0, 32)],
  ]);
  assert.ok(asked.length < 100);
});

test("a deletion for oneself takes the files only if it destroys the message", async () => {
  const [last, first] = [await messageWith([OWN[0]!]), await messageWith([OWN[0]!], [])];
  for (const { message } of [last, first]) await message.delete({ forMe: true });
  assert.deepEqual(last.deleted(), [
    ["anyone", OWN[0]],
    ["me", 1],
  ]);
  assert.deepEqual(first.deleted(), [["me", 1]]);
});

test("no deletion names another message's file, and a hiding names only loose ones", async () => {
  const named = [OWN[0]!, ATTACHED, OF_OTHER];
  const { message, deleted } = await messageWith(named);
  await message.delete();
  await message.delete({ hideOnly: true });
  await message.replace({});
  assert.deepEqual(deleted(), [
    ["anyone", 1, OWN[0], ATTACHED],
    ["own", OWN[0]],
    ["own", 1],
    ["former", 1],
    ["anyone", OWN[0], ATTACHED],
  ]);
});

test("the plan and the request keep files, and the statement does not say so", async () => {
  const { message, deleted, asked } = await messageWith([ATTACHED]);
  for (const hideOnly of [false, true]) await message.delete({ keepFiles: true, hideOnly });
  assert.deepEqual(deleted(), [
    ["anyone", 1],
    ["own", 1],
  ]);
  const bodies = asked.flatMap(({ body }) => body || []);
  assert.deepEqual(
    bodies.map(({ keep_files }) => keep_files),
    [true, true, true, true],
  );
  assert.ok(bodies.every(({ statement }) => !statement?.payload.includes("keep_files")));
});

/** A home that gives each upload a new id, and refuses the first messages as if their files had expired. */
async function uploadingTo(refusals: number, onBegin = () => {}) {
  let uploads = 0;
  const { me, asked } = await sessionAt(({ path }) => {
    if (path.endsWith("/uploads")) {
      onBegin();
      return { id: idOf(++uploads), length: 1, chunk_bytes: 1, stored: [], complete: false };
    }
    if (!path.endsWith("/messages")) return { length: 1, account: ACCOUNT };
    if (refusals-- > 0) return problem(410, "upload_deleted");
    return { messages: [{ id: 1, revision: 0, at_ms: 1 }] };
  });
  const abandoned = () =>
    asked.flatMap(({ method, path }) => (method === "DELETE" ? path.slice(-32) : []));
  return { chat: me.chat(CHAT), asked, abandoned, files: [new File(["x"], "a.txt")] };
}

test("a file that expires before its message is uploaded again, but not without end", async () => {
  const { chat, asked, files } = await uploadingTo(1);
  assert.equal((await chat.send({}, { files })).files[0]?.id, idOf(2));
  const [first, second] = asked.filter(({ path }) => path.endsWith("/uploads"));
  assert.deepEqual([first?.body.for_message, second?.body], [true, first?.body]);
  const never = await uploadingTo(Infinity);
  await assert.rejects(never.chat.send({}, { files }), { code: "upload_deleted" });
});

test("a stopped send keeps its upload until it is abandoned, even if it had just begun", async () => {
  const stop = new AbortController();
  const { chat, abandoned, files } = await uploadingTo(0, () => stop.abort());
  await assert.rejects(chat.send({}, { files, key: "k", signal: stop.signal }), {
    name: "AbortError",
  });
  await chat.abandonSend("other");
  assert.deepEqual(abandoned(), []);
  await chat.abandonSend("k");
  assert.deepEqual(abandoned(), [idOf(1)]);
});

test("an edit deletes the files that it drops", async () => {
  const { message, deleted } = await messageWith(OWN.slice(0, 2));
  await message.edit({ text: "keeps both" });
  await message.replace(naming([OWN[1]!]));
  assert.deepEqual(deleted(), [
    ["former", 1],
    ["former", 1],
    ["anyone", OWN[0]],
  ]);
});

test("the genesis says whether a chat was imported", async () => {
  const fields = { home: "ae", creator: ACCOUNT, kind: "group", requires: [], archive: CHAT };
  const genesis = canonical({ genesis: fields });
  const { me } = await sessionAt(() =>
    inbox(row({ chat: chatId(genesis), genesis, last_ms: 2 }), row()),
  );
  assert.deepEqual(
    (await me.chats()).map(({ imported }) => imported),
    [true, false],
  );
});
