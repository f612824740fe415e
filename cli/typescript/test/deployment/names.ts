import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { temporaryDirectory } from "@quorate/harness";
import type { Chat } from "../../src/index.ts";
import type { Device, World } from "./world.ts";

export function names(get: () => { world: World; ana: Device; bo: Device }): void {
  it("settles on one of two dialogues in both clients, and shows the messages of both", async () => {
    const { world } = get();
    const [una, val] = [await world.online("una"), await world.online("val")];
    const first = await una.me.dialogue("@val");
    // With a key, the command line does not look for a dialogue, like a client that looked too early.
    const second = await val.run("chat", "create", "--with", "@una", "--key", "at-once");
    await val.run("message", "send", second.id, "early");

    await val.run("message", "send", "@una", "from the terminal");
    await (await una.me.dialogue("@val")).send({ text: "from the app" });
    await val.run("contact", "add", "@una", "Una");
    await val.run("message", "send", "Una", "to a contact");
    assert.deepEqual(
      (await first.history()).messages.map(({ text }) => text),
      ["from the terminal", "from the app", "to a contact"],
    );
    for (const [{ me, run }, other] of [
      [una, "@val"],
      [val, "@una"],
    ] as const) {
      assert.deepEqual(
        (await me.chats()).map(({ request }) => request),
        [false, false],
      );
      assert.equal((await me.dialogue(other)).id, first.id);
      assert.equal((await run("chat", "create", "--with", other)).id, first.id);
      assert.equal(await me.chat(second.id).continuedIn(), first.id);
      assert.equal(await me.chat(first.id).continuedIn(), undefined);
    }
    assert.equal((await una.me.chat(second.id).info()).unread, 1);
  });

  it("gives no message to a chat whose admin has taken another chat's title", async () => {
    const { world, bo } = get();
    const { me, run } = await world.commandLine("wyn");
    const trap = await bo.me.createGroup("Chess", { members: [me.account] });
    await run("inbox", "accept", trap.id);
    const family = await run("chat", "create", "Family");
    await trap.rename("Family");
    await run("message", "send", "Family", "still ours");
    assert.equal((await me.chat(family.id).message(1))?.text, "still ours");

    await run("message", "edit", family.id, "0", "Relatives");
    await assert.rejects(run("message", "send", "Family", "secret"), /name_moved/);
    await trap.rename("Work");
    await assert.rejects(run("message", "send", "Work", "secret"), /title_unconfirmed/);
    assert.deepEqual((await trap.history()).messages, []);
  });

  it("keeps all digits of large numbers through an edit", async () => {
    const { me, run } = await get().world.commandLine("xan");
    const { id } = await me.createGroup("numbers");
    const numbers = "[9007199254740993,18446744073709551615,-9223372036854775808]";
    await run("message", "send", id, "--content", `{"numbers":${numbers},"double":1e20}`);
    await (await me.chat(id).message(1))!.edit({ text: "edited" });
    const { revision, content } = (await me.chat(id).message(1))!;
    assert.deepEqual([revision, JSON.stringify(content.numbers)], [1, numbers]);
  });

  it("sends a draft with the same key as the command line", async () => {
    const { me, run } = await get().world.commandLine("yul");
    const chat = await me.createGroup("drafts");
    await chat.saveDraft("only once");
    const key = (await chat.draftKey("only once"))!;
    const sent = await run("draft", "send", chat.id);
    assert.equal((await chat.send({ text: "only once" }, { key })).id, sent.id);
  });

  it("makes one message of a draft that two devices send", async () => {
    const { world } = get();
    const { me, code } = await world.signUp("yara");
    const chooseAccess = async () => ({ method: "recover", code, keepDevices: true }) as const;
    const phone = (await world.signIn("yara", { chooseAccess })).me;
    const chat = await me.createGroup("drafts");
    await chat.saveDraft("only once");
    const send = async (from: Chat) =>
      from.send({ text: "only once" }, { key: (await from.draftKey("only once"))! });
    await Promise.all([chat, phone.chat(chat.id)].map(send));
    assert.equal((await chat.history()).messages.length, 1);
  });

  it("adds the accounts of a list, and names the ids that are none", async () => {
    const { world, ana, bo } = get();
    const { me, run } = await world.commandLine("zed");
    const [group, file] = [await me.createGroup("listed"), join(temporaryDirectory(), "accounts")];
    const unknown = "12".repeat(32);
    writeFileSync(file, [ana.me.account, unknown, bo.me.account].join("\n"));
    await assert.rejects(run("chat", "add-many", group.id, file), {
      code: 6,
      stdout: new RegExp(`"unknown":\\["${unknown}"\\]`),
    });
    assert.equal((await group.members()).members.length, 3);
  });
}
