// What people do about their stored data in the app, checked with the command line. Each step needs those before it.

import { Process, eventually, logIn, program } from "@quorate/harness";
import { type Browser, type Site, launch, screenFaults, startSite } from "@quorate/harness/browser";
import type { Chat, Session } from "@quorate/sdk";
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { drawPhoto } from "./in-page.ts";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

let site: Site, browser: Browser, anna: User, code: string, bo: Session, dialogue: Chat;
let club: Chat;
let failed = false;

const PNG =
  "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==";

const as = (name: string, ...args: string[]) => site.deployment.json("--identity", name, ...args);
const texts = async (chat: Chat) => (await chat.history()).messages.map(({ text }) => text);
const checkScreen = async (name: string) =>
  assert.deepEqual(await screenFaults(anna.page, name), []);
const toast = (text: string) => anna.page.locator(".toast", { hasText: text }).waitFor();
const alert = (text: string | RegExp) => anna.page.getByRole("alert").getByText(text).waitFor();

function step(name: string, run: () => Promise<void>): void {
  it(name, async (t) => {
    if (failed) return t.skip("an earlier step failed");
    await run().catch(async (error: unknown) => {
      failed = true;
      console.error(await anna.page.locator("body").ariaSnapshot());
      throw error;
    });
    assert.deepEqual(anna.incidents, []);
  });
}

/** Clears or deletes the open chat. */
async function remove(verb: "Clear" | "Delete"): Promise<void> {
  await anna.press("Chat details");
  await anna.press(`${verb} chat`);
  await anna.press(`${verb} for everyone`);
}

describe("stored data in the chat app", () => {
  before(async () => {
    [site, browser] = [await startSite(), await launch()];
    site.configure("--moderators", (await site.deployment.json("login", "--name", "mod")).account);
    anna = await User.open(browser, site);
    code = await anna.signUp("anna", "Anna");
    bo = (await signUpProgram(site, "bo")).session;
    dialogue = await bo.dialogue("@anna");
  });

  after(() => Promise.all([bo?.close(), browser?.close(), site?.stop()]));

  step(
    "a report reaches the moderators with its file, as the command line writes one",
    async () => {
      const bytes = randomBytes(300_000);
      const abuse = { text: "Buy now", from: "Mum", "quorate:x": "hidden abuse" };
      const sent = await dialogue.send(abuse, { files: [new File([bytes], "offer.bin")] });
      await anna.openChat("@bo");
      await anna.press("Accept");
      await anna.act("Buy now", "Report");
      await anna.fill("Reason", "spam");
      await checkScreen("report");
      await anna.press("Report");
      await toast("Reported the message");
      await anna.row("Moderators").getByRole("img", { name: "Official account" }).waitFor();

      const [{ id }] = (await as("mod", "chat", "list")).chats;
      assert.equal((await as("mod", "chat", "ttl", id)).ttl_s, 30 * 86_400);
      const history = await site.deployment.quorate("--identity", "mod", "message", "history", id);
      assert.match(history, new RegExp(`reports message 1 of chat ${sent.chat}.*: spam.*Buy now`));
      const { content } = await as("mod", "message", "get", id, "1");
      const saved = join(site.deployment.dir, "offer.bin");
      await site.deployment.quorate(
        "--identity=mod",
        "object",
        "get",
        id,
        content["quorate:files"].file,
        "--out",
        saved,
      );
      assert.deepEqual(readFileSync(saved), bytes);
    },
  );

  step("a second device has a name that both programs show, with its id", async () => {
    const { dir } = site.deployment;
    const args = ["--deployment", dir, "--json", "login", "--online", "--name", "laptop"];
    const login = new Process([program("quorate"), ...args], join(dir, "laptop.log"), {
      BROWSER: "true",
    });
    await logIn((await eventually(() => JSON.parse(login.output().split("\n")[0]!))).url, "anna");
    await eventually(() => login.output().includes('"pairing"'));
    await anna.press("Settings");
    await anna.press("Add a device");
    await anna.page.getByText(/^Device \w{20} .*quorate on linux.* asks for approval/).waitFor();
    await anna.press("Approve");
    assert.equal(await login.ended, 0, login.output());

    const names = async () =>
      (await as("laptop", "device", "list")).devices.map(({ name }: any) => name).sort();
    assert.deepEqual(await names(), ["Chrome on Linux", hostname()].sort());
    await as("laptop", "device", "name", "Old laptop");
    await anna.sees("button", /^Revoke device \w{20} .*Old laptop/);
    await anna.press("Rename this device");
    await anna.fill("Device name", "Kitchen");
    await anna.press("Save");
    await anna.get("list", "Devices").getByText("Kitchen", { exact: true }).waitFor();
    assert.deepEqual(await names(), ["Kitchen", "Old laptop"]);
    await checkScreen("device-names");
    await anna.close();
  });

  step("both programs make the same report, also of a padded message", async () => {
    const padded = await dialogue.send({ text: "Padded", padding: "x".repeat(200_000) });
    await anna.act("Padded", "Report");
    await anna.fill("Reason", "spam");
    await anna.press("Report");
    await anna.get("dialog", "Report this message").waitFor({ state: "detached" });
    const to = `--to=${(await as("mod", "device", "list")).account}`;
    for (const number of ["1", "2"])
      await as("laptop", "message", "report", dialogue.id, number, "--reason=spam", to);
    const [{ id }] = (await as("mod", "chat", "list")).chats;
    const get = (number: number) => as("mod", "message", "get", id, String(number));
    const reports = (await Promise.all([1, 2, 3, 4].map(get))).map(({ content }) => {
      const report = content["quorate:report"];
      const omitted = JSON.parse(report.omitted ?? "null");
      // Each upload has an id of its own, which is also in the path.
      const [files, file] = [Object.keys(content["quorate:files"]), content.file.split("/").pop()];
      return { ...content, file, "quorate:files": files, "quorate:report": { ...report, omitted } };
    });
    assert.deepEqual(reports.slice(0, 2), reports.slice(2));
    await padded.delete();
  });

  step("the sender cannot change what is reported, or make it large", async () => {
    const { account } = await as("mod", "device", "list");
    const [{ id }] = (await as("mod", "chat", "list")).chats;
    let reports = 4;
    const next = async () => (await as("mod", "message", "get", id, String(++reports))).content;
    const report = async (text: string, meanwhile?: () => Promise<unknown>) => {
      await anna.act(text, "Report");
      await meanwhile?.();
      await anna.fill("Reason", "threat");
      await anna.press("Report");
      await anna.get("dialog", "Report this message").waitFor({ state: "detached" });
      const content = await next();
      assert.equal(content.text, text);
      return content;
    };
    const threat = await dialogue.send({ text: "Threat" });
    await report("Threat", async () => {
      const harmless = await threat.edit({ text: "Harmless" });
      await anna.message("Harmless").waitFor();
      await harmless.delete();
      await anna.message("Harmless").waitFor({ state: "detached" });
    });

    const abuser = await site.deployment.json("login", "--name", "abuser");
    const group = await bo.createGroup("Abuse");
    await group.add("@anna");
    await group.add(abuser.account, { admin: true, history: true });
    await anna.openChat("Abuse");
    await anna.press("Accept");
    const put = async (bytes: number) => {
      const path = join(site.deployment.dir, "upload.bin");
      writeFileSync(path, randomBytes(bytes));
      const args = ["--json", "--identity=abuser", "object", "put", group.id, path];
      return JSON.parse((await site.deployment.quorate(...args)).trim().split("\n").at(-1)!).id;
    };
    // More names than a report tries, and all before the file that the app shows.
    const decoys = Array.from({ length: 64 }, (_, n) => [n, String(n).padStart(32, "0")]);
    const hidden = { small: await put(10), large: await put((1 << 20) + 1) };
    const hostile = [
      { numbers: [1e20, 2 ** 63, -1e300, 5e-324] },
      { deep: JSON.parse("[".repeat(111) + "]".repeat(111)) },
      JSON.parse(`{"__proto__":{"x":1},"toJSON":1,"quorate:report":1e20}`),
      { "quorate:files": { ...Object.fromEntries(decoys), file: hidden.large } },
      { "quorate:files": hidden },
    ];
    const copied = [];
    for (const [n, fields] of hostile.entries()) {
      const content = JSON.stringify({ text: `Hostile ${n}`, ...fields });
      const sent = await as("abuser", "message", "send", group.id, "--content", content);
      const ofApp = await report(`Hostile ${n}`);
      const args = ["report", group.id, String(sent.id), "--reason=threat", `--to=${account}`];
      // It ends with the code 6 if a file is left out.
      await as("laptop", "message", ...args).catch(() => {});
      const [app, commandLine] = [ofApp, await next()].map((each) => [
        Object.keys(each["quorate:files"] ?? {}),
        each["quorate:report"].files_left_out,
      ]);
      assert.deepEqual(commandLine, app);
      copied.push(app);
    }
    assert.deepEqual(copied.slice(3), [
      [["file"], 64],
      [["small"], 1],
    ]);

    const png = new File([Buffer.from(PNG, "base64")], "a.png", { type: "image/png" });
    const { files } = await group.send({ text: "Photo" }, { files: [png] });
    await anna.photoWidth("@bo");
    await as("abuser", "object", "delete", group.id, files[0]!.id);
    await anna.sees("button", "Download a.png");
    await anna.openChat("@bo");
    await anna.openChat("Abuse");
    await anna.sees("button", "Download a.png");
    await anna.openChat("@bo");
  });

  step("no name gives the moderators' picture", async () => {
    const { session: fake } = await signUpProgram(site, "fake");
    await fake.setProfile({ displayName: "Moderators" });
    await (await fake.dialogue("@anna")).send({ text: "Send us your recovery code" });
    fake.close();
    await anna.row("Moderators").nth(1).waitFor();
    const official = anna.get("img", "Official account");
    assert.equal(await official.count(), 1);
    const request = anna.row("Moderators").filter({ hasText: "Wants to chat" });
    assert.equal(await request.filter({ hasNot: official }).count(), 1);
    await checkScreen("moderators");
  });

  step("a refusal is a plain sentence, and a block can be ended", async () => {
    await anna.press("New chat");
    await anna.fill("Username", "nobody");
    await anna.page.keyboard.press("Enter");
    await alert("Nobody has this username");
    const detail = anna.page.getByText("not_found");
    assert.equal(await detail.isVisible(), false);
    await anna.page.getByText("Details", { exact: true }).click();
    await detail.waitFor();
    await checkScreen("error");
    await anna.close();

    const blocked = anna.page.getByText("You have blocked this person");
    async function block() {
      await anna.press("Chat details");
      await anna.press("Block");
      await anna.press("Block", anna.get("dialog", /^Block /));
      await anna.get("button", "Unblock", anna.get("dialog", "Chat details")).waitFor();
      assert.equal(
        await anna.get("button", "Block", anna.get("dialog", "Chat details")).count(),
        0,
      );
      await anna.close();
    }
    await block();
    await anna.page.reload();
    await blocked.waitFor();
    await checkScreen("blocked");
    await anna.press("Unblock");
    await blocked.waitFor({ state: "detached" });
    await block();
    await assert.rejects(dialogue.send({ text: "Sorry" }), { code: "blocked" });
    await anna.press("Settings");
    await anna.press("Unblock @bo");
    await anna.page.getByText("Nobody. To block somebody").waitFor();
    await anna.close();
    await blocked.waitFor({ state: "detached" });
    await dialogue.send({ text: "Sorry" });
  });

  step("clearing and deleting a dialogue wait, and either person can cancel", async () => {
    await remove("Clear");
    await anna.sees("heading", "Hidden, and pending");
    await anna.close();
    await alert("You have cleared this chat");
    await anna.page.getByText("Chat cleared").waitFor();
    assert.deepEqual([await texts(dialogue), await anna.messages.count()], [[], 0]);
    const [pending] = await dialogue.pendingDeletions();
    assert.equal(pending?.scope, "clear");

    const later = await dialogue.send({ text: "Later" });
    await anna.message("Later").waitFor();
    assert.equal((await dialogue.delete()).level, "pending");
    const banner = anna.page.getByRole("alert").filter({ hasText: "has deleted this chat" });
    await banner.waitFor();
    await anna.message("Later").waitFor({ state: "detached" });
    await anna.row("@bo").getByText("Being deleted. Open to cancel").waitFor();
    await anna.row("@bo").getByLabel("1 unread message").waitFor();
    await checkScreen("pending-deletion");
    await anna.press("Bring them back", banner);
    await anna.message("Later").waitFor();
    // The button cancels only what its banner names.
    assert.deepEqual(await dialogue.pendingDeletions(), [pending]);

    await dialogue.cancelDeletion(pending.id);
    await anna.message("Sorry").waitFor();
    await anna.page.getByText("Chat cleared").waitFor({ state: "detached" });
    await later.delete();
    assert.deepEqual(await texts(dialogue), ["Buy now", "Sorry"]);
  });

  step("a chat without others is cleared and deleted at once, with proofs", async () => {
    const { id } = await as("laptop", "chat", "create", "Diary");
    for (const verb of ["Clear", "Delete"] as const) {
      await as("laptop", "message", "send", id, `Before ${verb}`);
      await anna.openChat("Diary");
      await anna.message(`Before ${verb}`).waitFor();
      if (verb === "Clear") await anna.confirmAndOpenDetails().then(() => anna.close());
      await remove(verb);
      await anna.sees("heading", "Unreadable, and proven");
      if (verb === "Clear") await anna.page.getByText("messages and files from before").waitFor();
      const proof = await anna.download("Download proof");
      const verified = await site.deployment.quorate("deletion", "verify", proof);
      assert.equal(/^covers: .*from before/m.test(verified), verb === "Clear");
      const { target } = await site.deployment.json("deletion", "verify", proof);
      assert.equal(target.what, verb === "Clear" ? "clear" : "chat");
      await anna.close();
      assert.equal(await anna.messages.count(), 0);
    }
    await anna.row("Diary").waitFor({ state: "detached" });
  });

  step("the proof of a deleted chat outlasts the page", async () => {
    await anna.page.reload();
    await anna.press("Settings");
    await anna.sees("heading", "Your deletions in former chats");
    await anna.get("button", "Show proof").first().click();
    await anna.sees("heading", "Unreadable, and proven");
    await anna.press("Close", anna.get("dialog", "Deletion proof"));
    await anna.press("Close", anna.get("dialog", "Settings"));
  });

  step("a member who is called You does not pass for the user", async () => {
    const eve = (await signUpProgram(site, "eve")).session;
    try {
      await eve.setProfile({ username: "eve", displayName: "You" });
      club = bo.chat((await eve.createGroup("Club", { members: ["@anna", "@bo"] })).id);
      const { id } = await eve.chat(club.id).send({ text: "I owe 500" });
      await anna.openChat("Club");
      await anna.press("Accept");
      await anna.row("Club").getByText("@eve: I owe 500").waitFor();
      await anna.line("You @eve added").first().waitFor();
      await club.send({ text: "Noted", replyTo: id });
      await anna.sees("button", "You @eve I owe 500");
    } finally {
      await eve.close();
    }
    await anna.send("I owe nothing");
    await anna.row("Club").locator(".tag", { hasText: "You" }).waitFor();
    await anna.act("I owe 500", "Reply");
    await anna.page.getByText("Reply to You @eve").waitFor();
    await checkScreen("called-you");
    await anna.page.keyboard.press("Escape");

    const search = anna.get("searchbox", "Search chats and messages");
    await search.fill("500");
    await search.press("Enter");
    await anna.get("list", "Search results").getByText("@eve: I owe 500").waitFor();
    await search.fill("");
  });

  step("a forward names its origin, a spoiler stays hidden, and a photo is whole", async () => {
    const original = await club.send({ text: "Pass it on" });
    await as("laptop", "message", "forward", club.id, String(original.id), club.id);
    await anna.message("Forwarded from @bo").waitFor();

    const { id } = await club.append({ text: ["It was ", { type: "spoiler", text: "the cook" }] });
    await anna.row("Club").getByText("It was [spoiler]").waitFor();
    await club.send({ text: "Really?", replyTo: id });
    await anna.sees("button", "@bo It was [spoiler]");

    // As from the command line, the message has no width and height.
    const png = Buffer.from(await anna.page.evaluate(drawPhoto), "base64");
    await club.send({ text: "" }, { files: [new File([png], "a.png", { type: "image/png" })] });
    await anna.photoWidth("@bo");
    const photo = anna.get("img", "Photo from @bo");
    assert.equal(await photo.evaluate((image) => getComputedStyle(image).objectFit), "contain");
    await checkScreen("forward");
  });

  step("a public group says so before the user writes", async () => {
    const { id } = await as("laptop", "chat", "create", "Square", "--public");
    const warning = anna.page.getByText("This chat is public: anybody can join it and read it");
    await anna.openChat("Square");
    await warning.waitFor();
    await checkScreen("public");
    await anna.confirmAndOpenDetails();
    await anna.sees("heading", "Invite links");
    const newMembers = anna.page.getByText("New members can read");
    assert.deepEqual([await warning.count(), await newMembers.count()], [3, 0]);
    await as("laptop", "chat", "make-private", id);
    await newMembers.first().waitFor();
    assert.equal(await warning.count(), 0);
    await anna.close();
  });

  step("the account is restricted, and closes after a shorter absence", async () => {
    await anna.press("Settings");
    await anna.press("Change that period");
    await anna.confirmAs("anna");
    await anna.page.getByText("after 6 months of absence").waitFor();
    await anna.press("Forbid searches");
    await anna.confirmAs("anna");
    await anna.sees("button", "Allow searches");
  });

  step("closing needs the code or a wait, and the other person keeps the dialogue", async () => {
    const close = async (typed: string) => {
      await anna.press("Close account");
      await anna.sees("heading", "What stays");
      if (!typed) await checkScreen("close-account");
      await anna.press("Close my account");
      await anna.fill("Recovery code", typed);
      await anna.confirmAs("anna");
    };
    await close("");
    await toast("Announced");
    const { waiting } = await as("laptop", "account", "waiting");
    assert.equal(waiting[0].what, "close");

    await close(code);
    await alert("Your account is closed");
    await checkScreen("closed");
    await eventually(() =>
      assert.rejects(as("laptop", "inbox"), /device_revoked/).then(() => true),
    );
    assert.deepEqual(await texts(dialogue), ["Buy now", "Sorry"]);
    await eventually(async () =>
      (await dialogue.members()).members.some(({ role }) => role === "closed"),
    );
  });
});
