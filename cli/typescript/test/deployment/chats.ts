import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { eventually, temporaryDirectory } from "@quorate/harness";
import { type Deletion, type Message, type QuorateError, newKey } from "../../src/node/index.ts";
import { type Device, type World, follow } from "./world.ts";

const PNG = new Uint8Array([0x89, 0x50, 0x4e, 0x47, 0x0d, 0x0a, 0x1a, 0x0a, 1, 2, 3]);
const texts = (messages: Message[]) => messages.map((message) => message.text);
const digest = (bytes: Uint8Array) => createHash("sha256").update(bytes).digest("hex");

export function chats(get: () => { world: World; ana: Device; bo: Device }): void {
  it("talks in a dialogue, and proves a deletion", async () => {
    const { world, ana, bo } = get();
    const feed = await follow(bo.me, { messages: () => true });
    const chat = await ana.me.dialogue("@Bo");
    assert.equal((await ana.me.dialogue(bo.me.account)).id, chat.id);
    const files = [new File([PNG], "cat.png", { type: "image/png" })];
    const sent = await chat.send({ text: "hello" }, { files });

    const { message } = await feed.next("message");
    assert.deepEqual(
      [message.text, message.account, message.mine],
      ["hello", ana.me.account, false],
    );
    const photo = await message.files[0]!.blob();
    assert.deepEqual([photo.type, new Uint8Array(await photo.arrayBuffer())], ["image/png", PNG]);
    const [row] = await bo.me.inbox({ previews: true });
    assert.deepEqual(
      [row?.title, row?.unread, row?.request, row?.preview?.text],
      ["@ana", 1, true, "hello"],
    );

    const reply = await bo.me.chat(chat.id).send({ text: "hi", replyTo: sent.id });
    assert.equal((await chat.message(reply.id))?.replyTo, sent.id);
    const edited = await reply.edit({ text: "hi there" });
    await feed.next(
      "message",
      ({ message }) => message.revision === 1 && message.text === "hi there",
    );
    await assert.rejects(reply.edit({ text: "stale" }), { kind: "conflict" });
    await chat.markRead(edited.id);
    await feed.next("chat", ({ state }) => state.partnerMark === edited.id);

    const steps: Deletion[] = [];
    const proof = await sent.delete({ wait: "unreadable", onProgress: (step) => steps.push(step) });
    assert.equal(proof.level, "unreadable");
    assert.deepEqual(
      steps[0]?.custodians.map(({ state }) => state),
      ["waiting", "waiting", "waiting"],
    );
    assert.ok(proof.custodians.filter(({ signature }) => signature).length >= 2);
    assert.deepEqual((await feed.next("deleted")).ranges, [[sent.id, sent.id]]);
    await assert.rejects(message.files[0]!.blob(), { kind: "not_found" });
    const file = join(temporaryDirectory(), "proof.json");
    writeFileSync(file, proof.proof!);
    await world.deployment.quorate("deletion", "verify", file);
    await feed.stop();
  });

  it("believes no deletion whose attestations the home has changed", async () => {
    const { ana } = get();
    const sent = await (await ana.me.createGroup("notes", { kind: "own" })).send({ text: "x" });
    const deletion = await sent.delete({ wait: "unreadable" });
    const changes: ((attestation: any) => void)[] = [
      (a) => (a.purged = true),
      (a) => (a.time_ms += 1),
      (a) => (a.custodian = "ch"),
    ];
    for (const change of changes) {
      ana.wire.intercept = async (_, pass) => {
        const proof: any = await (await pass()).json();
        proof.attestations.forEach(change);
        return Response.json(proof);
      };
      assert.equal((await deletion.refresh()).level, "hidden");
    }
    await assert.rejects(deletion.refresh({ wait: "unreadable", timeoutMs: 0 }), {
      code: "deletion_timeout",
    });
    ana.wire.intercept = undefined;
    assert.equal((await deletion.refresh()).level, "unreadable");
  });

  it("pages through a history, and searches it", async () => {
    const { ana } = get();
    const chat = await ana.me.createGroup("pages");
    for (let n = 1; n <= 9; n++) await chat.send({ text: n === 4 ? "Café at noon" : `m${n}` });
    const page = async (options: object) => {
      const { messages, older, newer } = await chat.history({ limit: 4, ...options });
      return [messages.map(({ id }) => id).join(""), older, newer];
    };
    assert.deepEqual(await page({}), ["6789", 6, undefined]);
    assert.deepEqual(await page({ before: 6 }), ["2345", 2, 5]);
    assert.deepEqual(await page({ before: 2 }), ["1", undefined, 1]);
    assert.deepEqual(await page({ after: 0 }), ["1234", undefined, 4]);
    assert.deepEqual(await page({ after: 6 }), ["789", 7, undefined]);
    assert.deepEqual(await page({ around: 5 }), ["3456", 3, 6]);

    const { hits, complete } = await ana.me.search("cafe");
    assert.deepEqual(
      [hits.map(({ message }) => [message.chat, message.id]), complete],
      [[[chat.id, 4]], true],
    );
    assert.deepEqual(hits[0]?.excerpt[0], { text: "Café", match: true });
    const some = await ana.me.search("m", { chats: [chat.id], limit: 3 });
    assert.deepEqual(
      [texts(some.hits.map(({ message }) => message)), some.complete],
      [["m9", "m8", "m7"], false],
    );
  });

  it("manages a group, and grants only the chat that a call needs", async () => {
    const { world, ana, bo } = get();
    const group = await ana.me.createGroup("tea", { members: ["@bo"] });
    await group.send({ text: "first epoch" });
    await group.setRole(bo.me.account, "admin");
    await group.rename("coffee");
    assert.equal((await bo.me.chat(group.id).info()).title, "coffee");
    await group.setRole(bo.me.account, "member");
    // A timer begins a new epoch.
    const admin = await world.commandLine("al");
    await group.add(admin.me.account, { admin: true });
    await group.setTimer(86_400);
    assert.equal((await admin.run("chat", "ttl", group.id)).ttl_s, 86_400);
    await admin.run("chat", "ttl", group.id, "30d");
    await group.remove(admin.me.account);
    await group.remove(bo.me.account);
    await assert.rejects(bo.me.chat(group.id).history(), (error: QuorateError) =>
      /forbidden|not_found/.test(error.kind),
    );
    const second = await group.send({ text: "second epoch" });
    await group.add("@bo");
    assert.deepEqual((await bo.me.chat(group.id).history()).messages, []);
    await assert.rejects(bo.me.chat(group.id).message(second.id), {
      code: "epoch_before_membership",
    });
    assert.equal((await bo.me.chat(group.id).info()).title, "coffee");
    await bo.me.chat(group.id).leave();
    assert.ok(!(await bo.me.chats()).some(({ id }) => id === group.id));
    const { link, key } = await group.invite({ history: true, uses: 2 });
    const joined = await bo.me.join(`https://app.example/#/join/${encodeURIComponent(link)}`);
    assert.deepEqual(texts((await joined.history()).messages), ["first epoch", "second epoch"]);
    assert.deepEqual(
      (await group.invites()).map(({ uses }) => uses),
      [1],
    );
    await group.revokeInvite(key);
    assert.deepEqual([await group.invites(), (await group.members()).members.length], [[], 2]);
    const { statements } = await group.statements();
    assert.deepEqual(
      statements.map(({ after, change, timerS }) => [after, change, timerS].join(" ").trim()),
      [
        ...["0 add", "1 promote", "1 demote", "1 add_admin", "1 timer 86400", "1 timer 2592000"],
        ...["1 remove", "1 remove", "2 add", "2 leave", "2 join"],
      ],
    );
    assert.deepEqual([statements.at(-3)!.history, statements.at(-1)!.history], [false, true]);
    const page = await group.statements({ before: statements[3], limit: 2 });
    assert.deepEqual(page, { statements: statements.slice(1, 3), hasOlder: true });
    assert.equal((await group.info()).timerS, 2_592_000);

    // A new session has no grants yet.
    const { me, wire } = await world.signIn("ana", {}, ana.store);
    const named = async (work: () => Promise<unknown>) =>
      (await wire.grantsOf(work)).map(({ act, chats }) => [...act, ...chats]);
    const chat = me.chat(group.id);
    assert.deepEqual(await named(() => me.chats()), [["read"]]);
    assert.deepEqual(await named(() => chat.history({ after: second.id - 1 })), [
      ["read", group.id],
    ]);
    assert.deepEqual(await named(() => chat.message(1)), [["read", group.id]]);
    const writes = await wire.grantsOf(async () => [
      await chat.send({ text: "a" }),
      await chat.send({ text: "b" }),
    ]);
    assert.deepEqual(writes[0]?.chats, [group.id]);
    assert.equal(new Set(writes.map((grant) => grant.secret_sha256)).size, 1);
    const all = [ana, bo].flatMap(({ wire }) => wire.sent.flatMap(({ grant }) => grant ?? []));
    assert.ok(all.every(({ chats, old }) => chats.length <= 1 && !old));
  });

  it("writes once when answers are lost, and resumes an upload", async () => {
    const { ana, bo } = get();
    const lost = new Set<string>();
    ana.wire.intercept = async ({ method, path }, pass) => {
      const response = await pass();
      if (method === "GET" || !response.ok || lost.has(path)) return response;
      lost.add(path);
      throw new TypeError("the connection broke");
    };
    const chat = await ana.me.createGroup("lossy", { members: [bo.me.account] });
    await (await chat.send({ text: "once" })).edit({ text: "twice" });
    assert.deepEqual(
      (await chat.history()).messages.map(({ text, revision }) => [text, revision]),
      [["twice", 1]],
    );
    assert.equal((await ana.me.inbox()).filter(({ title }) => title === "lossy").length, 1);

    const [bytes, key, stop] = [randomBytes(9 << 20), newKey(), new AbortController()];
    const files = [new File([bytes], "big.bin")];
    ana.wire.intercept = undefined;
    const onProgress = (sent: number) => sent >= 4 << 20 && stop.abort();
    await assert.rejects(chat.send({}, { files, key, signal: stop.signal, onProgress }), {
      name: "AbortError",
    });
    const from = ana.wire.sent.length;
    const [file] = (await chat.send({}, { files, key })).files;
    assert.ok(
      ana.wire.sent.slice(from).filter(({ path }) => path.includes("/chunks/")).length <= 5,
    );
    const rest = new Uint8Array(await new Response(file!.stream({ offset: 1234 })).arrayBuffer());
    assert.equal(digest(rest), digest(bytes.subarray(1234)));
    await assert.rejects(file!.blob({ maxBytes: 1 << 20 }), { code: "file_too_large" });
  });

  it("gives no file a type that could run a script", async () => {
    const { ana } = get();
    const chat = await ana.me.createGroup("files");
    const svg = "<svg xmlns='http://www.w3.org/2000/svg' onload='alert(1)'/>";
    const files = [
      new File([svg], "a.svg", { type: "image/svg+xml" }),
      new File([svg], "b.png", { type: "image/png" }),
      new File([], "empty"),
    ];
    await chat.send({ text: "three" }, { files });
    const blobs = await Promise.all(
      (await chat.history()).messages.map(({ files }) => files[0]!.blob()),
    );
    assert.deepEqual(
      blobs.map(({ type, size }) => [type, size]),
      [svg.length, svg.length, 0].map((size) => ["application/octet-stream", size]),
    );
  });

  it("shares links, files, drafts and contacts with the command line", async () => {
    const { world, ana } = get();
    const { run, me: cy } = await world.commandLine("cy");
    const ours = await ana.me.createGroup("ours");
    await run("chat", "join", (await ours.invite()).link);
    const [path, out] = ["in.txt", "out.txt"].map((name) => join(temporaryDirectory(), name)) as [
      string,
      string,
    ];
    writeFileSync(path, "from Rust");
    await run("message", "send", ours.id, "see file", "--file", path);
    const [message] = (await ours.history()).messages;
    assert.deepEqual(
      [message?.text, message?.files[0]?.name, await (await message!.files[0]!.blob()).text()],
      ["see file", "in.txt", "from Rust"],
    );
    const sent = await ours.send(
      { text: "back" },
      { files: [new File(["from TypeScript"], "b.txt")] },
    );
    await run("object", "get", ours.id, sent.files[0]!.id, "--out", out);
    assert.equal(readFileSync(out, "utf8"), "from TypeScript");
    const { id } = await run("chat", "create", "theirs");
    assert.equal(
      (await (await ana.me.join((await run("chat", "invite", id)).link)).info()).title,
      "theirs",
    );

    await run("draft", "save", id, "typed in a terminal");
    await run("contact", "add", ana.me.account, "Ana B.");
    assert.equal(await cy.chat(id).draft(), "typed in a terminal");
    assert.equal((await cy.person(ana.me.account)).label, "Ana B.");
    const verified = async () => (await cy.contacts({ verified: true })).map(({ name }) => name);
    assert.deepEqual(await verified(), ["Ana B."]);
    await cy.chat(id).saveDraft("typed in an app");
    await cy.saveContact({ account: ana.me.account, name: "Ana C." });
    assert.match(JSON.stringify(await run("draft", "list")), /^(?!.*terminal).*typed in an app/);
    assert.match(JSON.stringify(await run("contact", "list")), /^(?!.*Ana B).*Ana C/);
    const signed = await cy.createGroup("signed");
    await run("chat", "add", "signed", "Ana C.", "--history");
    await signed.rename("signed again");
    await run("chat", "invite", "signed again", "--history");
    await cy.chat(id).saveDraft("");
    await cy.deleteContact(ana.me.account);
    assert.deepEqual([await cy.drafts(), await cy.contacts()], [new Map(), []]);
  });

  it("begins a new dialogue after a deletion, but not after a clear", async () => {
    const { world } = get();
    const [pia, quin] = [await world.online("pia"), await world.signUp("quin")];
    const [partner, create] = [quin.me.account, ["chat", "create", "--with", "@quin"]];
    const first = await pia.me.dialogue(partner);
    await first.send({ text: "one" });
    assert.equal((await first.clear())?.level, "pending");
    const [[own], [other]] = [await pia.me.chats(), await quin.me.chats()];
    assert.deepEqual(
      [own, other].map((row) => [
        row?.unread,
        row?.pendingDeletion?.mine,
        row?.pendingDeletion?.scope,
      ]),
      [
        [0, true, "clear"],
        [1, false, "clear"],
      ],
    );
    assert.equal((await pia.me.dialogue(partner)).id, first.id);
    assert.equal((await pia.run(...create)).id, first.id);

    assert.equal((await first.delete()).level, "pending");
    const second = await pia.me.dialogue(partner);
    await second.send({ text: "two" });
    assert.equal((await quin.me.dialogue(pia.me.account)).id, second.id);
    assert.equal((await pia.run(...create)).id, second.id);
    await pia.run("message", "send", "@quin", "three");
    assert.equal((await second.message(2))?.text, "three");
  });

  it("deletes files with their message, and lets admins read texts only if they ask", async () => {
    const { world } = get();
    const [rae, sol] = [await world.signUp("rae"), await world.signUp("sol")];
    const group = await rae.me.createGroup("rules", { members: ["@sol"] });
    const his = sol.me.chat(group.id);
    const send = (text: string) => his.send({ text }, { files: [new File([text], "a.txt")] });
    const [first, kept, gone] = [await send("first"), await send("kept"), await send("gone")];
    const borrowing = await his.append({ "quorate:files": { file: first.files[0]!.id } });
    await his.send({ text: "last" });
    await borrowing.delete();
    await kept.delete({ keepFiles: true });
    assert.equal((await gone.delete({ wait: "unreadable" })).level, "unreadable");
    for (const { files, text } of [first, kept])
      assert.equal(await (await files[0]!.blob()).text(), text);
    await assert.rejects(gone.files[0]!.blob(), { kind: "not_found" });
    assert.equal((await group.info()).unread, 2);

    assert.equal(await his.keepsRemoved(), false);
    await assert.rejects(his.setKeepsRemoved(true), { kind: "forbidden" });
    await group.setKeepsRemoved(true);
    assert.deepEqual([await his.keepsRemoved(), (await his.info()).keepsRemoved], [true, true]);
    assert.ok((await first.delete()).adminsUntilMs);
  });

  it("finishes hidden deletions unasked, and abandons a stopped upload", async () => {
    const { world } = get();
    const [tam, uli] = [await world.signUp("tam"), await world.signUp("uli")];
    const chat = await tam.me.dialogue("@uli");
    const rekeysOf = ({ wire }: Device) =>
      wire.sent.filter(({ body }) => (body as any)?.statement?.payload.includes('"what":"rekey"'));
    const mine = await chat.send({ text: "only for me" });
    assert.equal((await mine.delete({ forMe: true })).keptByOthers, true);
    assert.ok(rekeysOf(tam).length > 0);
    await eventually(async () => !(await chat.info()).unfinishedDeletion);

    // Tam's session follows no rows, so it is Uli's that sees the deletion.
    await uli.me.chat(chat.id).accept();
    const sent = await chat.send({ text: "hidden" }, { files: [new File(["x"], "a.txt")] });
    await sent.delete({ hideOnly: true });
    await assert.rejects(sent.files[0]!.blob(), { kind: "not_found" });
    await eventually(async () => !(await uli.me.chat(chat.id).info()).unfinishedDeletion);
    assert.ok(rekeysOf(uli).length > 0);

    // A device can have 16 incomplete uploads.
    const files = [new File(["x"], "a.txt")];
    for (let uploads = 0; uploads < 17; uploads++) {
      const [key, stop] = [newKey(), new AbortController()];
      const onProgress = () => stop.abort();
      await assert.rejects(chat.send({}, { files, key, signal: stop.signal, onProgress }), {
        name: "AbortError",
      });
      await chat.abandonSend(key);
    }
  });

  it("blocks an account", async () => {
    const { ana, bo } = get();
    const chat = await ana.me.dialogue("@bo");
    await bo.me.setBlocked(ana.me.account, true);
    await assert.rejects(chat.send({ text: "let me in" }), { code: "blocked" });
    await assert.rejects(chat.clear(), { code: "blocked" });
    await bo.me.setBlocked(ana.me.account, false);
    await chat.send({ text: "thanks" });
  });
}

/** These stop nodes and freeze custodians, so they run last. */
export function faults(get: () => { world: World; ana: Device; bo: Device }): void {
  it("reports each message once while home nodes hang and die", async () => {
    const { world, ana, bo } = get();
    const [chat, feed] = [await ana.me.dialogue("@bo"), await follow(bo.me)];
    const send = async (text: string, key = newKey()) => {
      await eventually(() => chat.send({ text }, { key }));
      await feed.next("message", ({ message }) => message.text === text);
    };
    await send("before");
    world.deployment.node("ae", 1).signal("SIGSTOP");
    await send("hanging");
    world.deployment.node("ae", 1).signal("SIGCONT");
    await world.deployment.node("ae", 2).kill();
    await send("dead");
    const reported = feed.seen.flatMap((change) =>
      change.type === "message" ? [change.message] : [],
    );
    assert.deepEqual(texts(reported), ["before", "hanging", "dead"]);
    assert.deepEqual(texts((await chat.history({ limit: 3 })).messages), [
      "before",
      "hanging",
      "dead",
    ]);
    await feed.stop();
  });

  it("names the key holders, and those whose freeze closes a chat", async () => {
    const { world, ana } = get();
    const chat = await ana.me.dialogue("@bo");
    const holders = await chat.keyHolders();
    assert.deepEqual(
      [
        holders.needed,
        holders.home.jurisdiction,
        holders.custodians.map(({ jurisdiction }) => jurisdiction),
      ],
      [2, "ae", ["ch", "is", "sg"]],
    );
    for (const name of ["ch", "is"]) await world.deployment.freeze(name);
    const error = await eventually(() =>
      chat.history().then(
        () => undefined,
        (error: QuorateError) => error.quorum?.frozen.length === 2 && error,
      ),
    );
    assert.deepEqual([error.kind, error.quorum?.frozen], ["quorum", ["ch", "is"]]);
    await eventually(async () => !(await chat.keyHolders()).available);
    for (const name of ["ch", "is"]) await world.deployment.thaw(name);
    await eventually(() => chat.history());
  });
}
