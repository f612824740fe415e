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
    const id = [...OWN, FOREIGN, EARLY].find((each) => each > query.get("after")!);
    const object = { id, account: id === FOREIGN ? OTHER : ACCOUNT, opened: OWN.includes(id!) };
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
