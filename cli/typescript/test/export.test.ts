// The command line and the SDK export the same accounts. Each step needs those before it.

import assert from "node:assert/strict";
import { existsSync, mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { after, before, describe, it } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { WAIT_MS, temporaryDirectory } from "@quorate/harness";
import { keystore } from "../src/node/index.ts";
import { Wire, World, follow } from "./deployment/world.ts";
import { exported } from "./unit/unzip.ts";

type Person = Awaited<ReturnType<World["commandLine"]>>;
type Files = Record<string, string>;

const LONG_NUMBER = "123456789012345678901234567890";
/** It has everything that an import stores under reserved keys. Its ids are also those of records. */
const TELEGRAM = `{
  "about": "", "contacts": {"list": [{"first_name": "Dora"}]}, "stories": [{"media": "stories/a.jpg"}],
  "chats": {"list": [{"id": 7, "name": "old", "about": "${"a".repeat(3000)}", "messages": [
    {"id": 5, "from": "Eli", "date": "2005-06-27T12:00:00", "text": "look", "photo": "photos/é 1.jpg"},
    {"id": 8, "from": "Fay", "date": "2005-06-28T12:00:00", "text": "nice", "reply_to_message_id": 5},
    {"id": 9, "actor": "Eli", "n": ${LONG_NUMBER}, "text": "one", "text": "two", "quorate:files": 1},
    {"id": 10, "text": "${"x".repeat(1_000_000)}"},
    "bare"
  ]}]}
}`;

function writeFiles(files: Files): string {
  const dir = temporaryDirectory();
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(dir, path)), { recursive: true });
    writeFileSync(join(dir, path), text);
  }
  return dir;
}

function readFiles(dir: string): Files {
  const entries = readdirSync(dir, { recursive: true, withFileTypes: true });
  const paths = entries.filter((e) => e.isFile()).map((e) => join(e.parentPath, e.name));
  return Object.fromEntries(paths.map((path) => [relative(dir, path), readFileSync(path, "utf8")]));
}

const lines = (text: string) =>
  text
    .split("\n")
    .filter(Boolean)
    .map((line) => JSON.parse(line));
const parsed = (path: string, text: string) =>
  path.endsWith(".json") ? JSON.parse(text) : path.endsWith(".jsonl") ? lines(text) : text;
const signedParts = (deletions: any[]) =>
  Object.fromEntries(deletions.map((each) => [each.id, [each.target, Object.keys(each)]]));
const resultOf = (chat: string) => `chats/${chat}/telegram/result.json`;
/** Returns the text of each reply with that of the message which it names. Ids must be unique. */
function repliesIn(json: string) {
  const messages: any[] = JSON.parse(json).messages;
  const textOf = new Map(messages.map(({ id, text }) => [id, text]));
  assert.equal(textOf.size, messages.length, "ids are unique");
  const replies = messages.filter((message) => "reply_to_message_id" in message);
  return replies.map((m) => [m.text, textOf.get(m.reply_to_message_id)]);
}

describe("an account's export", { timeout: 5 * WAIT_MS }, () => {
  let world: World, ana: Person, bo: Person;
  let archive: string, imported: string, group: string;
  /** Ana's exports, by the command line and by the SDK. */
  let exports: Files[];

  /** Exports with both, and compares each file. */
  async function exportTwice({ dir: keys, run, me }: Person): Promise<Files[]> {
    const dir = join(temporaryDirectory(), "export");
    await run("account", "export", dir);
    const [cli, { files: sdk, complete }] = [readFiles(dir), await exported(me)];
    assert.ok(complete, sdk["skipped.json"]);
    await run("account", "verify-export", writeFiles(sdk));
    const names = (files: Files) =>
      Object.keys(files)
        .filter((path) => !path.endsWith("resume.json"))
        .sort();
    assert.deepEqual(names(sdk), names(cli));
    for (const path of names(cli).filter((path) => !/^(BLAKE3SUMS|signature)/.test(path))) {
      let [first, second] = [cli, sdk].map((files) => parsed(path, files[path]!));
      // The second export can add releases, and deletions go on meanwhile.
      if (path.startsWith("key-releases/"))
        second = second.filter((b: object) => first.some((a: object) => isDeepStrictEqual(a, b)));
      // The command line asks the sign-in service only if it signed in online.
      if (path === "names.json" && !existsSync(join(keys, "sign-in.json")))
        second = {
          complete: false,
          accounts: second.accounts.map(({ username: _, ...rest }: any) => rest),
        };
      if (path.endsWith("deletions.jsonl")) [first, second] = [first, second].map(signedParts);
      assert.deepEqual({ [path]: second }, { [path]: first });
    }
    return [cli, sdk];
  }

  /** Returns the chat's `result.json` from `export telegram`. */
  const exportChat = ({ dir }: Person, chat: string) =>
    world.deployment.quorate("--keystore", dir, "export", "telegram", chat, "--out", "-");

  /** Returns each chat's `result.json` from all three ways to export it. */
  async function resultsOf(person: Person, ...chats: string[]): Promise<string[][]> {
    const both = await exportTwice(person);
    const all = async (chat: string) => [
      ...both.map((files) => files[resultOf(chat)]!),
      await exportChat(person, chat),
    ];
    return Promise.all(chats.map(all));
  }

  /** Imports a file with one chat, which Bo joins as an admin. */
  async function importWithBo({ run, me }: Person, name: string, fields: object) {
    const dir = writeFiles({ "result.json": JSON.stringify({ name, ...fields }), "a.jpg": "one" });
    await run("import", "telegram", join(dir, "result.json"));
    const { id } = (await run("chat", "list", "--by-id", "--profile")).chats.find(
      (chat: any) => chat.profile?.name === name,
    );
    await me.chat(id).add(bo.me.account, { admin: true, history: true });
    return { id: id as string, dir };
  }

  before(async () => {
    world = await World.start({});
    [ana, bo] = [await world.commandLine("ana"), await world.commandLine("bo")];
  });
  after(() => world.stop());

  it("an import adds its chats to the lists, and nothing else", async () => {
    const feed = await follow(ana.me);
    const dir = writeFiles({
      "result.json": TELEGRAM,
      "photos/é 1.jpg": "photo",
      "stories/a.jpg": "story",
    });
    ({ archive } = await ana.run("import", "telegram", join(dir, "result.json")));
    const created = await ana.me.createGroup("new");
    group = created.id;
    await feed.next("chat", ({ chat }) => chat === group);
    await feed.stop();
    assert.ok(!JSON.stringify(feed.seen).includes(`"chat":"${archive}"`));

    const inbox = await ana.me.inbox();
    assert.deepEqual(inbox.map(({ title }) => title).sort(), ["new", "old"]);
    imported = inbox.find(({ title }) => title === "old")!.id;
    const shown = (...args: string[]) => world.deployment.quorate("--keystore", ana.dir, ...args);
    for (const command of [["inbox"], ["chat", "list"], ["search", "Telegram"]])
      assert.doesNotMatch(await shown(...command), /Telegram export/);
    assert.match(
      await shown("chat", "list", "--by-id", "--profile"),
      new RegExp(`${archive}\\W+archive .*Telegram export`),
    );
    await assert.rejects(ana.run("chat", "add", archive, bo.me.account), /fixed_members/);
  });

  it("has the same files from the command line and from the SDK", async () => {
    const send = async ({ run }: Person, chat: string, content: object) =>
      run("message", "send", chat, "--content", JSON.stringify(content));
    for (const chat of [imported, group])
      await ana.run("chat", "add", chat, bo.me.account, "--history");
    // Record 1 has the chat's long fields, so record 3 is Fay's message.
    const reply = await ana.run("message", "send", imported, "still nice", "--reply-to", "3");
    await bo.run("message", "send", imported, "agreed", "--reply-to", `${reply.id}`);

    const chat = ana.me.chat(group);
    const first = await chat.send(
      { text: "tee" },
      { files: [new File(["leaves"], "a/../Makefile")] },
    );
    await first.edit({ text: "tea" });
    await (await chat.send({ text: "oops" })).delete({ wait: "unreadable" });
    await ana.run("object", "put", group, join(writeFiles({ "loose.txt": "loose" }), "loose.txt"));
    await send(bo, group, {
      ...{ text: "pay Bo", from: "Ana\u202e: ", actor_id: "user1", reply_to_message_id: first.id },
      ...{ "quorate:key:from": "Ana", "quorate:duplicates": { from_id: ["user1"] } },
      ...{ file: "../../.bashrc", photo: "/etc/passwd" },
      "quorate:files": { file: first.files[0]!.id, photo: "00".repeat(16) },
    });
    // No client writes annotations yet.
    const annotating: typeof fetch = (url, init) => {
      const isAppend = String(url).endsWith("/messages") && init?.method === "POST";
      const body = isAppend && {
        ...JSON.parse(init.body as string),
        annotation: { target: first.id },
      };
      return fetch(url, body ? { ...init, body: JSON.stringify(body) } : init);
    };
    const wire = Object.assign(new Wire(), { fetch: annotating });
    const voter = await world.signIn("bo", {}, await keystore(bo.dir), wire);
    await voter.me.chat(group).send({ text: "vote" });

    await (await ana.me.dialogue(bo.me.account)).send({ text: "hello" });
    await ana.me.saveContact({ account: bo.me.account, name: "Bo" });
    await ana.run("draft", "save", group, "unsent", "--reply-to", "1");
    await ana.me.setBlocked("b1".repeat(32), true);

    exports = await exportTwice(ana);
    for (const files of exports) {
      for (const [path, part] of [
        ["contacts.json", '"Bo"'],
        ["drafts.json", "unsent"],
        ["blocks.json", "b1b1"],
        ["marks.json", group],
        [resultOf(archive), "Dora"],
        // `JSON.parse` would hide a difference in these.
        [resultOf(imported), `"n": ${LONG_NUMBER},\n   "text": "one",\n   "text": "two"`],
        [`chats/${group}/annotations.jsonl`, "vote"],
        [`chats/${group}/deletions.jsonl`, "unreadable"],
      ] as const)
        assert.ok(files[path]?.includes(part), `${path} lacks ${part}`);
      for (const text of ["photo", "story", "leaves", "loose"])
        assert.ok(Object.values(files).includes(text), text);
      assert.doesNotMatch(files[resultOf(group)]!, /oops/);
      // Deeper lines are inside a field of a message, and name no sender.
      assert.doesNotMatch(files[resultOf(group)]!, /^ {0,3}\S.*("Ana"|user1)/m);
      const [own, forged] = JSON.parse(files[resultOf(group)]!).messages;
      assert.deepEqual(
        [own.text, own.from, !!own.edited],
        ["tea", `account ${ana.me.account}`, true],
      );
      assert.match(own.file, /^files\/[0-9a-f]{32}-[\w.]*Makefile$/);
      assert.deepEqual(
        [forged.from, forged.file, forged.photo],
        [`Ana, imported by account ${bo.me.account}`, own.file, "(File not included.)"],
      );
    }
  });

  it("names the importer of another account's import, in both", async () => {
    for (const json of (await resultsOf(bo, imported))[0]!) {
      assert.match(json, new RegExp(`"Eli, imported by account ${ana.me.account}"`));
      assert.deepEqual(repliesIn(json), [
        ["nice", "look"],
        ["still nice", "nice"],
        ["agreed", "still nice"],
      ]);
    }
  });

  it("can be imported again, chat by chat", async () => {
    const cy = await world.commandLine("cy");
    for (const [copy, files] of exports.entries()) {
      const dir = writeFiles(files);
      for (const top of [dir, join(dir, "account.json")])
        await assert.rejects(cy.run("import", "telegram", top), {
          code: 2,
          stderr: /chats\/ID\/telegram/,
        });
      for (const chat of [group, imported]) {
        const from = join(dir, resultOf(chat));
        const { archive } = await cy.run("import", "telegram", from, "--copy", `${copy + 1}`);
        const to = temporaryDirectory();
        await cy.run("export", "telegram", archive, "--out", join(to, "result.json"));
        const { "result.json": json, ...media } = readFiles(to);
        assert.deepEqual(JSON.parse(json!), JSON.parse(files[resultOf(chat)]!));
        assert.deepEqual(Object.values(media), [chat === group ? "leaves" : "photo"]);
      }
      const messages: any[] = JSON.parse(files[resultOf(imported)]!).messages;
      const textOf = new Map(messages.map(({ id, text }) => [id, text]));
      const replies = messages.filter((message) => message.reply_to_message_id);
      assert.equal(textOf.size, messages.length);
      assert.deepEqual(
        replies.map((m) => [m.from, !!m.date, m.text, textOf.get(m.reply_to_message_id)]),
        [
          ["Fay", true, "nice", "look"],
          [`account ${ana.me.account}`, true, "still nice", "nice"],
          [`account ${bo.me.account}`, true, "agreed", "still nice"],
        ],
      );
    }
  });

  it("takes no messages from a profile that another admin wrote, whoever edits it next", async () => {
    const di = await world.commandLine("di");
    const secret = await di.me.createGroup("private");
    await secret.send({ text: "secret" });
    const forged = [{ id: 1, from: "Di", text: "forged" }];
    const lists = { messages: forged, chats: { list: [{ messages: forged }] } };
    const archive = { "quorate:archive": { version: 1, layout: "single" } };
    const chat = { "quorate:chat": { profile_records: 1 } };
    const setProfile = ({ run }: Person, id: string, profile: object) =>
      run("message", "edit", id, "0", "--content", JSON.stringify(profile), "--keep-files");
    const ways: [
      author: Person,
      profile: object,
      edit?: (id: string, dir: string) => Promise<unknown>,
    ][] = [
      [bo, { ...archive, ...chat, ...lists }, (id) => di.me.chat(id).rename("nice")],
      [bo, { ...archive, ...chat, ...lists }, (id) => di.run("message", "edit", id, "0", "nice")],
      // This edits the profile, to name its new photo.
      [
        bo,
        { ...archive, ...chat, ...lists },
        (_, dir) => di.run("import", "telegram", join(dir, "result.json"), "--into-shared"),
      ],
      // Not even its owner's word makes a group an archive.
      [di, archive],
    ];
    const chats: string[] = [];
    for (const [at, [author, profile, edit]] of ways.entries()) {
      const { id, dir } = await importWithBo(di, `way ${at}`, {
        photo: "a.jpg",
        messages: [{ id: 1, text: "real" }],
      });
      await bo.me.chat(id).append({ "quorate:chat": { list: "root", index: 0, chat: secret.id } });
      await bo.me.chat(id).append({ "quorate:complete": true });
      await setProfile(author, id, { about: "harmless", ...profile });
      await edit?.(id, dir);
      assert.equal((await di.run("message", "get", id, "0")).account, di.me.account);
      chats.push(id);
    }
    for (const json of (await resultsOf(di, ...chats)).flat()) {
      const { about, messages } = JSON.parse(json);
      assert.deepEqual([about, messages?.[0].text], ["harmless", "real"]);
      assert.doesNotMatch(json, /forged|"secret"/);
    }
  });

  it("lets no member choose which message a reply names", async () => {
    const eve = await world.commandLine("eve");
    const plain = await eve.me.createGroup("plain");
    await plain.add(bo.me.account, { history: true });
    await plain.send({ text: "first" });
    const old = (id: number, text: string, reply_to_message_id?: number) => ({
      id,
      from: "Gil",
      text,
      reply_to_message_id,
    });
    const own = await importWithBo(eve, "own", { messages: [old(1, "first")] });
    for (const id of [plain.id, own.id]) {
      const [his, hers] = [bo.me.chat(id), eve.me.chat(id)];
      for (const claimed of [1, 2, 10_000_000_002, "order"]) {
        const { id: replyTo } = await his.append({ id: claimed, text: `claims ${claimed}` });
        await hers.send({ text: "yes", replyTo });
      }
      await hers.send({ text: "no", replyTo: 1 });
      for (const message of [old(1, "his first"), old(2, "his second", 1), old(4, "lost", 3)])
        await his.append(JSON.parse(JSON.stringify(message)));
    }
    const [ofPlain, ofOwn] = await resultsOf(eve, plain.id, own.id);
    // `export telegram` cannot tell Eve's new messages from her import, which it must not change.
    const { messages: unchanged } = JSON.parse(ofOwn!.pop()!);
    assert.deepEqual(
      unchanged.flatMap(({ id, text }: any) => (id === undefined ? text : [])),
      ["yes", "yes", "yes", "yes", "no"],
    );
    assert.equal(new Set(unchanged.flatMap(({ id }: any) => id ?? [])).size, 8);
    for (const json of [...ofPlain!, ...ofOwn!]) {
      assert.deepEqual(repliesIn(json), [
        ...[1, 2, 10_000_000_002, "order"].map((claimed) => ["yes", `claims ${claimed}`]),
        ["no", "first"],
        ["his second", "his first"],
      ]);
      const originalOf = (text: string) =>
        JSON.parse(json).messages.find((m: any) => m.text === text)["quorate:original"];
      assert.equal(originalOf("claims order").id, "order");
      assert.equal(originalOf("lost").reply_to_message_id, 3);
    }

    // The ids of an earlier export are those that new messages would get.
    const [a, b] = [10_000_000_003, 10_000_000_004];
    const again = await importWithBo(eve, "again", { messages: [old(a, "a"), old(b, "b", a)] });
    await bo.me.chat(again.id).send({ text: "c", replyTo: 2 });
    for (const files of await exportTwice(eve))
      assert.deepEqual(repliesIn(files[resultOf(again.id)]!), [
        ["b", "a"],
        ["c", "b"],
      ]);
  });

  it("does not grow by more than about ten times what a stranger has sent", async () => {
    const fay = await world.commandLine("fay");
    const nested = (depth: number, inner: unknown): unknown =>
      depth > 0 ? [nested(depth - 1, inner)] : inner;
    const [zeros, key] = [Array(5000).fill(0), "k".repeat(5000)];
    const values = [
      nested(100, zeros),
      nested(6, zeros),
      Array(100).fill(nested(100, 0)),
      { [key]: 0, "quorate:duplicates": { [key]: zeros } },
    ];
    const chats: string[] = [];
    for (const x of values) {
      const chat = await bo.me.createGroup("spam");
      await chat.add(fay.me.account, { history: true });
      await chat.append({ x });
      chats.push(chat.id);
    }
    for (const [at, results] of (await resultsOf(fay, ...chats)).entries()) {
      for (const json of results) {
        assert.ok(
          json.length < 11 * JSON.stringify(values[at]).length,
          `${at}: ${json.length} bytes`,
        );
        assert.deepEqual(JSON.parse(json).messages[0].x, values[at]);
      }
    }
  });

  it("keeps each field that it replaces, also after another import", async () => {
    const gus = await world.commandLine("gus");
    const chat = await gus.me.createGroup("orders");
    const [file] = (await chat.send({ text: "a" }, { files: [new File(["a"], "a.txt")] })).files;
    const replaced = {
      ...{ from: { gate: "A1" }, from_id: 4711, actor: ["a", "b"], id: "ord-8" },
      ...{ date_unixtime: "1", ticket: { file: "tickets/8.pdf" } },
      ...{ "quorate:original": { from: "Ana" }, "quorate:key:from": "Ana" },
    };
    await chat.append({ ...replaced, to: "LIS", "quorate:files": { "ticket/file": file!.id } });
    await chat.append({ to: "ZRH" });
    const both = await exportTwice(gus);
    for (const files of both) {
      const [, order, plain] = JSON.parse(files[resultOf(chat.id)]!).messages;
      assert.deepEqual(order["quorate:original"], replaced);
      assert.deepEqual([order.from, order.to], [`account ${gus.me.account}`, "LIS"]);
      assert.ok(!("quorate:original" in plain));
    }

    const from = join(writeFiles(both[0]!), resultOf(chat.id));
    await gus.run("import", "telegram", from, "--copy", "1");
    const copy = (await gus.me.chats()).find(({ id }) => id !== chat.id)!;
    for (const files of await exportTwice(gus)) {
      const [, order] = JSON.parse(files[resultOf(copy.id)]!).messages;
      assert.deepEqual(order["quorate:original"]["quorate:key:quorate:original"], replaced);
    }
  });

  it("has nothing from before a membership without history, and is complete", async () => {
    const lea = await world.commandLine("lea");
    const chat = await bo.me.createGroup("late");
    const send = (text: string) => chat.send({ text }, { files: [new File([text], "a.txt")] });
    await send("too early");
    await chat.add(lea.me.account);
    await send("in time");
    for (const files of await exportTwice(lea)) {
      assert.equal(JSON.parse(files[resultOf(chat.id)]!).messages.length, 1);
      assert.ok(Object.values(files).includes("in time"));
      assert.doesNotMatch(Object.values(files).join(), /too early/);
    }
  });

  it("names the senders, also of chats that it copies, and claims no name that it lacks", async () => {
    const [hal, ida] = [await world.online("hal"), await world.signUp("ida")];
    const chat = await hal.me.createGroup("trip", { members: [ida.me.account, bo.me.account] });
    await ida.me.chat(chat.id).send({ text: "hi" });
    await ida.me.chat(chat.id).leave();
    await bo.me.chat(chat.id).append({ inner: { from_id: `account${ana.me.account}` } });
    await hal.me.saveContact({ account: bo.me.account, name: "Bobby" });
    const accounts = [
      { account: hal.me.account, contact_name: null, username: "hal" },
      { account: ida.me.account, contact_name: null, username: "ida" },
      { account: bo.me.account, contact_name: "Bobby", username: null },
    ].sort((a, b) => (a.account < b.account ? -1 : 1));
    const namesIn = (files: Files) => JSON.parse(files["names.json"]!);
    const { files, zip } = await exported(hal.me);
    const copied = await exported(hal.me, { previous: new Blob([zip]) });
    for (const each of [files, copied.files, ...(await exportTwice(hal))])
      assert.deepEqual(namesIn(each), { complete: true, accounts });

    await world.service.process.kill();
    for (const each of await exportTwice(hal))
      assert.deepEqual(namesIn(each), {
        complete: false,
        accounts: accounts.map(({ username: _, ...rest }) => rest),
      });
  });

  it("stays complete whatever parts another member sends", async () => {
    const [ivy, jon] = [await world.commandLine("ivy"), await world.commandLine("jon")];
    const { id } = await jon.me.dialogue(ivy.me.account);
    for (const part of [1, { part: 0, parts: 2, json: "half" }])
      await jon.me.chat(id).append({ "quorate:part": part });
    await ivy.me.chat(id).accept();
    for (const files of await exportTwice(ivy)) assert.match(files[resultOf(id)]!, /half/);
  });

  it("is incomplete while a pending deletion hides messages", async () => {
    const kim = await world.commandLine("kim");
    const chat = await kim.me.createGroup("shared", { members: [bo.me.account] });
    await chat.send({ text: "hidden for now" });
    const deletion = await chat.clear();
    assert.match((await exported(kim.me)).files["skipped.json"]!, /deletion_pending/);
    const dir = join(temporaryDirectory(), "export");
    await assert.rejects(kim.run("account", "export", dir));
    assert.match(readFiles(dir)["skipped.json"]!, /pending deletion/);
    await assert.rejects(exportChat(kim, chat.id));

    await chat.cancelDeletion(deletion!.id);
    for (const files of await exportTwice(kim))
      assert.match(files[resultOf(chat.id)]!, /hidden for now/);
  });

  it("lacks an archive that its owner has deleted", async () => {
    await ana.run("chat", "delete", archive, "--yes");
    const { files } = await exported(ana.me);
    assert.deepEqual(
      [archive, imported].map((chat) => resultOf(chat) in files),
      [false, true],
    );
  });
});
