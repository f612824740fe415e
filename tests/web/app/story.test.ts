// Two people use the chat app in Chromium, against real processes. Each step needs those before it.

import { CUSTODIANS, HOME, Process, eventually, program } from "@quorate/harness";
import {
  type Browser,
  PHONE,
  type Site,
  launch,
  openProfile,
  screenFaults,
  screenshot,
  startSite,
} from "@quorate/harness/browser";
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { REAL_EXPORTS, firstChat, writeExport } from "./imported.ts";
import { drawPhoto, isPicture, storedKeys } from "./in-page.ts";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

const ANNA = "Anna Keller";
const BO = "Bo Lindqvist";
const NEW_MEMBERS = "New members can read only messages that are sent after they join";

let site: Site, browser: Browser;
let anna: User, bo: User, phone: User;
let bosCode: string, usedCode: string;
const users: User[] = [];
const faults: string[] = [];
let failedStep: string | undefined;

async function open(options = {}): Promise<User> {
  const user = await User.open(browser, site, options);
  users.push(user);
  return user;
}

async function checkScreen(user: User, name: string): Promise<void> {
  faults.push(...(await screenFaults(user.page, name)));
}

/** Like `it`, but skipped after a failure, and it prints what the pages show if it fails. */
function step(name: string, run: () => Promise<void>): void {
  it(name, async (t) => {
    if (failedStep) return t.skip(`"${failedStep}" failed`);
    try {
      await run();
      const incidents = users.flatMap((user) => user.incidents);
      assert.deepEqual(incidents, []);
    } catch (error) {
      failedStep = name;
      for (const [number, { page, incidents }] of users.entries()) {
        if (page.isClosed()) continue;
        await screenshot(page, `failed-${number}`);
        console.error(page.url(), incidents, await page.locator("body").ariaSnapshot());
      }
      throw error;
    }
  });
}

describe("the chat app", () => {
  before(async () => {
    [site, browser] = [await startSite({ homeNodes: 3 }), await launch()];
  });

  after(() => Promise.all([browser?.close(), site?.stop()]));

  step("two people sign up", async () => {
    anna = await open();
    await anna.sees("button", "Continue with Example");
    await checkScreen(anna, "start");
    await anna.logIn("anna");
    await anna.sees("heading", "Save your recovery code");
    await checkScreen(anna, "recovery-code");
    await anna.saveRecoveryCode();
    await anna.sees("dialog", "Choose your name");
    await checkScreen(anna, "name");
    await anna.chooseName("anna", ANNA);
    await checkScreen(anna, "empty-inbox");
    assert.doesNotMatch(anna.page.url(), /ticket/);

    bo = await open();
    const sent: string[] = [];
    bo.page.on("request", (request) => sent.push(request.url() + request.postData()));
    bosCode = await bo.signUp("bo", BO);
    const plain = (text: string) => text.replace(/[-\s]/g, "").toUpperCase();
    assert(sent.some((request) => request.includes("genesis")));
    assert(!plain(sent.join()).includes(plain(bosCode)), "the recovery code left the device");
  });

  step("the device key cannot be exported", async () => {
    const keys = await anna.page.evaluate(storedKeys);
    assert(keys.length > 0);
    for (const key of keys) assert.deepEqual(key, { signs: true, exports: false });
  });

  step("they talk, reply and edit", async () => {
    await anna.press("New chat");
    await anna.page.getByRole("dialog").getByText(NEW_MEMBERS).waitFor();
    await checkScreen(anna, "new-chat");
    await anna.fill("Username", "bo");
    await anna.press("Start chat");
    await anna.send("Are we still hiking on Saturday?");
    await bo.openChat(ANNA);
    await bo.sees("button", "Accept");
    await checkScreen(bo, "request");
    await bo.press("Accept");
    await bo.act("still hiking", "Reply");
    await bo.send("Yes! The train leaves at 7:14");
    await anna.message("7:14").getByText("still hiking").waitFor();
    await bo.act("7:14", "Edit");
    await bo.fill("Message", "Yes! The train leaves at 7:41");
    await bo.page.keyboard.press("Enter");
    await anna.message("7:41").waitFor();
    assert.equal(await anna.message("7:14").count(), 0);
  });

  step("a photo arrives, and a file arrives unchanged", async () => {
    const photo = Buffer.from(await anna.page.evaluate(drawPhoto), "base64");
    await anna.sendFile("ridge.png", "image/png", photo, "The view from last time");
    assert.equal(await bo.photoWidth(ANNA), 640);
    const route = randomBytes(1_500_000);
    const file = { name: "route.gpx", mimeType: "application/gpx+xml", buffer: route };
    await bo.page.locator("input[type=file]").setInputFiles(file);
    await bo.page.getByRole("alert").getByText("will be sent unchanged").waitFor();
    await bo.send("");
    assert(route.equals(readFileSync(await anna.download("Download route.gpx"))));
    const scan = Buffer.from("II*\0 a TIFF file with a place");
    await bo.sendFile("scan.tif", "image/tiff", scan);
    await bo.press("Send original with place and time");
    assert(scan.equals(readFileSync(await anna.download("Download scan.tif"))));
    const dated = { name: "20260501.tif", mimeType: "image/tiff", buffer: scan };
    await bo.page.locator("input[type=file]").setInputFiles(dated);
    await bo.page.getByRole("alert").getByText("cannot clean TIFF").waitFor();
    await bo.page.getByLabel("Send originals").check();
    await bo.send("");
    assert(scan.equals(readFileSync(await anna.download("Download 20260501.tif"))));
    await checkScreen(anna, "chat");
  });

  step("a chat shows who holds its keys", async () => {
    await anna.press("Who holds the keys");
    const custodians = anna.get("list", "Custodians").getByRole("listitem");
    await custodians.filter({ hasText: "Alpine Keys AG" }).getByText("Switzerland").waitFor();
    await custodians.filter({ hasText: "Lyklar ehf" }).getByText("Iceland").waitFor();
    assert.equal(await custodians.count(), CUSTODIANS.length);
    await checkScreen(anna, "key-holders");
    await anna.close();
  });

  step("a second device gets in after the first one approves it", async () => {
    phone = await open(PHONE);
    await phone.logIn("anna");
    await phone.sees("heading", "Welcome back");
    await checkScreen(phone, "phone-welcome-back");
    await phone.press("Approve on another device");
    await phone.sees("img", "QR code for approval");
    await anna.press("Settings");
    await anna.press("Add a device");
    const shown = (user: User) =>
      user.page.getByTestId("pairing-code").filter({ hasText: /\d{4}/ }).textContent();
    assert.equal(await shown(anna), await shown(phone));
    await checkScreen(anna, "add-device");
    await checkScreen(phone, "phone-pairing");
    assert.equal(await phone.get("heading", "Chats").count(), 0);
    await anna.press("Approve");
    await phone.row(BO).waitFor();
    await checkScreen(phone, "phone-inbox");
    await phone.openChat(BO);
    await phone.message("7:41").waitFor();
    assert.equal(await phone.photoWidth(), 640);
    await checkScreen(phone, "phone-chat");
    await anna.page.reload();
  });

  step("a group is joined with an invite link", async () => {
    await anna.press("New chat");
    await anna.fill("Group name", "Saturday hike");
    await anna.press("Create group");
    await anna.sees("heading", "Saturday hike");
    await anna.press("Chat details");
    await anna.press("Create invite link");
    const link = await anna.get("textbox", "Invite link").inputValue();
    assert.equal(await anna.page.getByRole("dialog").getByText(NEW_MEMBERS).count(), 2);
    await checkScreen(anna, "chat-details");
    await anna.close();
    await bo.page.goto(link);
    await bo.sees("dialog", "Join a chat");
    await checkScreen(bo, "join");
    await bo.press("Join");
    await bo.sees("heading", "Saturday hike");
    await bo.send("I will bring the thermos");
    await anna.message("thermos").waitFor();
    await anna.line(`${BO} @bo joined, and can read the messages from here on.`).waitFor();
  });

  step("a member is told beforehand if admins can read a removed text", async () => {
    const notice = bo.page.locator(".rule-bar", {
      hasText: "Admins can read deleted and edited texts",
    });
    async function turn(isOn: boolean) {
      await anna.press("Chat details");
      await anna.get("switch", /^Let admins read deleted/).setChecked(isOn);
      await notice.waitFor({ state: isOn ? "visible" : "detached" });
      await anna.close();
    }
    await bo.act("thermos", "Delete");
    await bo.sees("dialog", "Delete message");
    assert.equal(await bo.page.getByText("48 hours").count(), 0);
    await bo.close();

    await turn(true);
    await checkScreen(bo, "admin-list");
    await bo.act("thermos", "Edit");
    await bo.page.getByText("Admins can still read the former text for up to 48 hours").waitFor();
    await bo.press("Cancel edit");
    await bo.act("thermos", "Delete");
    await bo.page.getByText("Admins can still read its text for up to 48 hours").waitFor();
    await bo.close();
    await turn(false);
  });

  step("a timer is shown before anybody writes, and stays as a line in the history", async () => {
    const bar = (user: User) => user.page.locator(".rule-bar");
    async function setTimer(label: string) {
      await bo.press("Chat details");
      await bo.get("combobox", "Delete new messages").selectOption({ label });
      await bo.press("Set timer");
      await bar(bo).waitFor({ state: label === "Never" ? "detached" : "attached" });
      await bo.close();
    }
    await Promise.all([anna.openChat(BO), bo.openChat(ANNA), phone.openChat(BO)]);
    await setTimer("After 1 day");
    await bar(anna).getByText("New messages are deleted after 1 day.").waitFor();
    await anna.send("The locker has the number 12");
    await phone.message("locker").waitFor();
    for (const [name, user] of Object.entries({ timer: anna, "phone-timer": phone })) {
      await user.line(`${BO} @bo set a timer: new messages are deleted after 1 day.`).waitFor();
      await checkScreen(user, name);
    }
    await setTimer("Never");
    await bo.send("This one stays");
    await bar(anna).waitFor({ state: "detached" });

    await anna.page.reload();
    await anna.line("ended the timer").waitFor();
    const rows = anna.get("region", "Messages").locator("article, [role=note]");
    const order = /route\.gpx.*set a timer.*locker.*ended the timer.*This one stays/s;
    assert.match((await rows.allTextContents()).join(), order);
    await Promise.all([anna.openChat("Saturday hike"), bo.openChat("Saturday hike")]);
  });

  step("drafts and read marks follow to the other device", async () => {
    await anna.fill("Message", "And I the map");
    await anna.openChat(BO);
    await phone.openChat("Saturday hike");
    const draft = phone.get("textbox", "Message");
    await eventually(async () => (await draft.inputValue()) === "And I the map");
    await phone.press("Back to chats");

    await bo.send("Do not forget sun cream");
    const unread = (user: User) => user.row("Saturday hike").getByLabel(/unread message/);
    await unread(phone).waitFor();
    await anna.openChat("Saturday hike");
    await anna.message("sun cream").waitFor();
    await unread(phone).waitFor({ state: "detached" });
  });

  step("a search jumps to the hit", async () => {
    await anna.get("searchbox", "Search chats and messages").fill("train leaves");
    await anna.page.keyboard.press("Enter");
    const hits = anna.get("list", "Search results").getByRole("link");
    await hits.filter({ hasText: "7:41" }).click();
    await anna.page.locator(".found", { hasText: "7:41" }).waitFor();
    await checkScreen(anna, "search");
    await anna.get("searchbox", "Search chats and messages").fill("");
  });

  step("a search finds chats by title, and marks words beside signs", async () => {
    await anna.openChat("Saturday hike");
    await anna.send("Ticket №12345, reine de cœur");
    await bo.message("№12345").waitFor();
    const box = anna.get("searchbox", "Search chats and messages");
    const hits = anna.get("list", "Search results").getByRole("link");
    await box.fill("coeur 12345");
    await box.press("Enter");
    await hits.filter({ hasText: "Ticket" }).waitFor();
    assert.deepEqual(await hits.locator("mark").allTextContents(), ["12345", "cœur"]);
    await box.fill("lindq");
    await box.press("Enter");
    await hits.filter({ hasText: `${BO} @bo` }).waitFor();
    await hits.click();
    await anna.sees("heading", BO);
    await box.fill("SATURDAY");
    await box.press("Enter");
    await anna.page.getByText("Found 1 message. Found 1 chat by title.").waitFor();
    await hits.filter({ hasText: "Saturday hike" }).click();
    await anna.sees("heading", "Saturday hike");
    await checkScreen(anna, "search-titles");
    await box.fill("");
  });

  step("a photo is downloaded once, and leaves the memory with its message", async () => {
    let downloads = 0;
    bo.page.on("request", (request) => {
      if (request.method() === "GET" && request.url().includes("/objects/")) downloads++;
    });
    const photo = Buffer.from(await anna.page.evaluate(drawPhoto), "base64");
    await anna.sendFile("summit.png", "image/png", photo, "The summit");
    const image = bo.message("The summit").getByRole("img", { name: /^Photo/ });
    const url = (await image.getAttribute("src"))!;
    const counted = downloads;
    assert(counted > 0);
    // The other chat has a photo, too, which bo saw earlier.
    await bo.openChat(ANNA);
    assert.equal(await bo.photoWidth(ANNA), 640);
    await bo.openChat("Saturday hike");
    assert.equal(await image.getAttribute("src"), url);
    assert.equal(downloads, counted);

    await bo.openChat(ANNA);
    assert(await bo.page.evaluate(isPicture, url));
    await anna.act("The summit", "Delete");
    await anna.press("Delete for everyone");
    await eventually(async () => !(await bo.page.evaluate(isPicture, url)));
    await anna.openChat(BO);
    await anna.page.reload();
  });

  step("they go on talking when a home node dies, and when the leader does", async () => {
    const { deployment } = site;
    await bo.openChat(ANNA);
    const request = bo.page.waitForRequest((request) => request.url().includes("/messages"));
    await bo.send("Which platform?");
    const used = deployment.homeUrls.indexOf(new URL((await request).url()).origin) + 1;
    const leader = async () => (await deployment.json("cluster", "show", HOME)).groups[0].leader;
    for (const node of new Set([used, await eventually(leader)])) {
      await deployment.node(HOME, node).kill();
      await bo.send(`Platform ${node}, I think`);
      await anna.message(`Platform ${node}, I think`).waitFor();
      await anna.send(`Platform ${node} it is`);
      await bo.message(`Platform ${node} it is`).waitFor();
      await deployment.startNode(HOME, node);
    }
    await anna.page.reload();
    await anna.message(`Platform ${used} it is`).waitFor();
    assert.equal(await anna.message(`Platform ${used}, I think`).count(), 1);
  });

  step("a deletion ends with a proof that the command line accepts", async () => {
    await anna.send("The door code is 4711");
    await bo.message("4711").waitFor();
    await anna.act("4711", "Delete");
    await checkScreen(anna, "delete");
    await anna.press("Delete for everyone");
    await bo.message("4711").waitFor({ state: "detached" });
    await anna.press("Show proof");
    await anna.page.getByRole("dialog").getByText("Unreadable, and proven").waitFor();
    assert.equal(await anna.get("list", "Signatures").getByRole("listitem").count(), 3);
    await checkScreen(anna, "proof");
    const proof = await anna.download("Download proof");
    await anna.close();
    assert.match(await site.deployment.quorate("deletion", "verify", proof), /unreadable|purged/);

    const forge = (_: string, start: string, digit: string) => start + (digit === "0" ? "1" : "0");
    writeFileSync(proof, readFileSync(proof, "utf8").replace(/("signature":\s*")(.)/g, forge));
    await assert.rejects(site.deployment.quorate("deletion", "verify", proof));
  });

  step("a chat says why it cannot be opened while custodians are frozen", async () => {
    const closed = anna.get("heading", "This chat cannot be opened right now");
    await site.deployment.freeze("ch");
    await anna.page.reload();
    await anna.message("7:41").waitFor();
    await site.deployment.freeze("is");
    // The home drops the keys in its memory once it hears of the freeze.
    await eventually(async () => {
      await anna.page.reload();
      await closed.or(anna.messages).first().waitFor();
      return closed.isVisible();
    });
    assert.equal(await anna.messages.count(), 0);
    await anna.page
      .getByRole("main")
      .getByText(/Iceland/)
      .first()
      .waitFor();
    await checkScreen(anna, "frozen");
    await site.deployment.thaw("ch");
    await site.deployment.thaw("is");
    await anna.row("Saturday hike").waitFor();
    await anna.message("7:41").waitFor();
  });

  step("a lost device is replaced with a login and the recovery code", async () => {
    const lost = bo;
    bo = await open();
    await bo.logIn("bo");
    await bo.press("Use recovery code");
    await bo.fill("Recovery code", bosCode);
    await bo.get("checkbox", /Keep my other devices/).check();
    await bo.press("Recover account");
    [usedCode, bosCode] = [bosCode, await bo.saveRecoveryCode()];
    await bo.openChat(ANNA);
    await bo.message("7:41").waitFor();
    await lost.page
      .getByRole("alert")
      .filter({ hasText: /recover/i })
      .waitFor();
    await checkScreen(lost, "notice");

    await bo.press("Settings");
    await bo.sees("button", /^Revoke device/);
    await checkScreen(bo, "settings");
    await bo.press(/^Revoke device/);
    await bo.press("Revoke");
    await bo.get("list", "Changes").getByText("Joined").waitFor();
    await checkScreen(bo, "revoked");
    await lost.sees("button", "Continue with Example");
    assert.equal(await lost.messages.count(), 0);
    await lost.page.close();
    await phone.page.close();
  });

  step("a recovery code works once, and a recovery revokes the other devices", async () => {
    const lost = bo;
    bo = await open();
    await bo.logIn("bo");
    await bo.press("Use recovery code");
    await bo.fill("Recovery code", usedCode);
    await bo.press("Recover account");
    await bo.page.getByRole("alert").filter({ hasText: /code/ }).waitFor();
    await checkScreen(bo, "recover");
    await bo.fill("Recovery code", bosCode);
    await bo.press("Recover account");
    await bo.saveRecoveryCode();
    await bo.close();
    await lost.sees("button", "Continue with Example");
    await lost.page.close();
    await bo.openChat(ANNA);
    await bo.send("New laptop, same me");
    await anna.message("New laptop, same me").waitFor();
  });

  step("hostile names, titles, messages and files run no script", async () => {
    const markup = `"><img src=x onerror=alert(1)><x-hostile>`;
    const script = `<script>alert(2);fetch("https://evil.example/")</script>`;
    const svg = `<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">${script}</svg>`;
    const { session } = await signUpProgram(site, "mallory");
    try {
      await session.setProfile({ displayName: markup });
      const chat = await session.createGroup(`${markup} title`, { members: ["@anna"] });
      await chat.send({
        text: `${markup}${script} javascript:alert(3) https://evil.example/a.png`,
      });
      const link = { type: "text_link", text: "a link", href: "javascript:alert(4)" };
      await chat.send({ text: [link] as never, text_entities: [link], forwarded_from: markup });
      await chat.send({
        text: "a remote photo",
        photo: "https://evil.example/b.png",
        width: markup,
      });
      for (const [name, type, bytes] of [
        ["drawing.svg", "image/svg+xml", svg],
        ["not-a-photo.png", "image/png", svg],
        ["polyglot.gif", "text/html", `GIF89a${script}`],
        [`${markup}.html`, "text/html", `<!doctype html>${script}`],
      ] as const) {
        await chat.send({}, { files: [new File([bytes], name, { type })] });
      }
      await chat.send({ text: "the last one", replyTo: 1 });
    } finally {
      session.close();
    }

    await anna.page.addInitScript(`globalThis.objectTypes = [];
      const create = URL.createObjectURL;
      URL.createObjectURL = (blob) => (objectTypes.push(blob.type), create(blob));`);
    await anna.page.reload();
    await anna.openChat(`${markup} title`);
    await anna.press("Accept");
    await anna.message("the last one").waitFor();
    await anna.message(script).first().waitFor();
    for (const name of [/^Download drawing/, /^Download .*\.html/]) {
      assert.match(readFileSync(await anna.download(name), "utf8"), /<script>/);
    }
    await anna.line(`${markup} @mallory added you. You can read`).waitFor();
    await checkScreen(anna, "hostile");
    await anna.press("Chat details");
    await anna.page.getByRole("dialog").getByText(markup).nth(0).waitFor();
    await anna.close();
    await anna.get("searchbox", "Search chats and messages").fill("onerror");
    await anna.page.keyboard.press("Enter");
    await anna.get("list", "Search results").getByText("alert(2)").waitFor();

    const active = "x-hostile, [onerror], a[href^='javascript:' i], iframe, object, embed";
    assert.equal(await anna.page.locator(active).count(), 0);
    // A page of any other type could run a script in the app's origin, if it were opened.
    const types = await anna.page.evaluate<string[]>("objectTypes");
    assert(types.length > 0);
    for (const type of types) {
      assert.match(type, /^(application\/octet-stream|image\/(png|jpeg|gif|webp))$/);
    }
  });

  step("the policy stops injected markup and requests, and the test notices them", async () => {
    await anna.page.evaluate(() => {
      const image = document.body.appendChild(new Image());
      image.src = "https://evil.example/";
      fetch("https://evil.example/").catch(() => {});
      setTimeout(() => (document.body.innerHTML += "<img src=x onerror=alert(1)>"));
    });
    const noticed = (start: RegExp) => anna.incidents.some((what) => start.test(what));
    const expected = [/^CSP: img-src/, /^CSP: connect-src/, /^CSP: (require-trusted|script-src)/];
    await eventually(() => expected.every(noticed));
    assert(!noticed(/^dialog/));
    assert.notDeepEqual(await screenFaults(anna.page, "control"), []);
    await anna.page.close();
    anna.incidents.length = 0;
  });

  step("quorate login uses the same provider, with a browser or with a code", async () => {
    const { deployment } = site;
    const { page } = await openProfile(browser, site);
    const person = new User(page);
    async function logIn(name: string, ...options: string[]) {
      const login = ["--deployment", deployment.dir, "--json", "login", "--username", name];
      const log = join(deployment.dir, `${name}.log`);
      const command = new Process([program("quorate"), ...login, ...options], log, {
        BROWSER: "true",
      });
      const { url, code } = await eventually(() => JSON.parse(command.output().split("\n")[0]!));
      await page.context().clearCookies();
      if (code) {
        // The printed address names the provider. Without that, the service asks.
        await page.goto(`${site.service.url}/code`);
        await checkScreen(person, "choose-provider");
        await person.press("Continue with Example");
        await person.sees("button", "Log in");
      }
      await page.goto(url);
      await person.fill("Name", name);
      await person.press("Log in");
      if (code) {
        await person.sees("button", "Yes, this is my device");
        await checkScreen(person, "confirm-code");
        await person.fill("Code", code);
        await person.press("Yes, this is my device");
      }
      await eventually(() => !command.running);
      assert.equal(await command.ended, 0, command.output());
      await deployment.quorate("--identity", name, "chat", "create", "us", "--with", "@bo");
      await deployment.quorate("--identity", name, "message", "send", "@bo", `Hello from ${name}`);
      await bo.openChat(`@${name}`);
      await bo.press("Accept");
      await bo.message(`Hello from ${name}`).waitFor();
    }
    await logIn("cem");
    await logIn("dara", "--no-browser");
  });

  const asCem = (...args: string[]) => site.deployment.quorate("--identity", "cem", ...args);

  /** Cem imports an export on the command line, and Bo opens the end of its first chat in the app. */
  async function showImport(file: string): Promise<void> {
    const { name } = firstChat(file);
    // Exit code 6 says that files of the export are missing.
    await asCem("import", "telegram", file).catch((error) => assert.equal(error.code, 6, error));
    await asCem("chat", "add", name, "@bo", "--history");
    await bo.openChat(name);
    await bo.press("Accept");
    await bo.messages.first().waitFor();
    await bo.get("region", "Messages").press("End");
  }

  step("an imported history reads as it did in Telegram", async () => {
    await showImport(writeExport(Buffer.from(await bo.page.evaluate(drawPhoto), "base64")));
    const history = bo.get("region", "Messages");
    await bo.row("Old group").getByText("Imported by @cem · Jon: Voice message").waitFor();
    await bo.message("Voice message11 secondsnot included in the export").waitFor();
    assert.equal(await bo.photoWidth("Ida"), 640);
    assert.equal(readFileSync(await bo.download("Download route.txt"), "utf8"), "north");
    await bo.message("PollWhere to?Lake (2)Hills (1)").waitFor();
    await bo.message("imported by @cemIda added Jon").waitFor();
    // The message without a date begins no day.
    const days = await history.locator(".day").allTextContents();
    assert.match(days.join(), /^Saturday,? 2 April 2016 · imported$/);

    const formatted = bo.message("Bring boots");
    assert.equal(await formatted.locator(".style-bold").textContent(), "Bring boots");
    const link = bo.get("link", "example.org", formatted);
    assert.equal(await link.getAttribute("href"), "https://example.org/map");
    assert.doesNotMatch(await formatted.innerText(), /It rains/);
    await bo.press("Show spoiler");
    await bo.message("It rains").waitFor();

    const quote = bo.get("button", "Ida Who comes?", bo.message("Jon imported by @cem").first());
    await quote.scrollIntoViewIfNeeded();
    await checkScreen(bo, "imported");
    await quote.click();
    await bo.message('Ida created the group "Old group"').waitFor();
    await history.getByText(/^Sunday,? 1 March 2015 · imported$/).waitFor();

    await bo.get("searchbox", "Search chats and messages").fill("boots");
    await bo.page.keyboard.press("Enter");
    const hit = bo.get("list", "Search results").getByRole("link").filter({ hasText: "Old group" });
    assert.match((await hit.textContent())!, /2 Apr 2016Imported by @cem · Jon: Bring boots/);
    assert.doesNotMatch((await hit.textContent())!, /It rains/);
    await bo.get("searchbox", "Search chats and messages").fill("");
  });

  step("a claimed sender, date or event names the account that claims it", async () => {
    const { session } = await signUpProgram(site, "trudy");
    try {
      const chat = await session.createGroup("Claims", { members: ["@bo"] });
      await chat.send({ text: "my own" });
      await chat.send({ text: "pay me", from: `${ANNA} @anna`, date_unixtime: "4102444800" });
      await chat.send({ type: "service", actor: ANNA, action: "remove_members", members: [BO] });
      await chat.send({ text: "my own again" });
    } finally {
      session.close();
    }
    await bo.openChat("Claims");
    await bo.press("Accept");
    for (const claim of ["pay me", `${ANNA} removed ${BO}`]) {
      const mark = bo.message(claim).locator(".sender").getByText("imported by @trudy");
      await mark.waitFor();
    }
    await bo.message("my own again").locator(".sender").getByText("@trudy").waitFor();
    const days = await bo.page.locator(".day").allTextContents();
    assert.match(days.join(), /^(Today|Yesterday),\w+ · imported,\w+$/);
    await checkScreen(bo, "claims");
  });

  for (const [number, file] of REAL_EXPORTS.entries()) {
    step(
      `the real export ${file.split("/").slice(-2).join("/")} shows its senders and times`,
      async () => {
        await showImport(file);
        const { from, date_unixtime } = firstChat(file).messages.findLast((each) => each.from)!;
        const time = new Date(date_unixtime * 1_000).toLocaleString("en-GB", {
          timeStyle: "short",
        });
        await bo.message(`${from} imported by @cem`).filter({ hasText: time }).last().waitFor();
        assert.equal(await bo.page.locator(".message:not(.imported)").count(), 0);
        assert.equal(await bo.page.locator(".media").getByText("Data", { exact: true }).count(), 0);
        await checkScreen(bo, `imported-real-${number}`);
      },
    );
  }

  it("every screen is accessible, in light and dark", () => assert.deepEqual(faults, []));
});
