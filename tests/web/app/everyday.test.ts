// What people do in the chat app beyond the story: keyboard, long histories, a bad network, settings.

import { HOME, eventually } from "@quorate/harness";
import {
  type Browser,
  PHONE,
  type Site,
  launch,
  screenFaults,
  screenshot,
  startSite,
} from "@quorate/harness/browser";
import type { Chat, Session } from "@quorate/sdk";
import jsQR from "jsqr";
import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { after, before, describe, it } from "node:test";
import { qrPixels } from "./in-page.ts";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

let site: Site, browser: Browser, anna: User, annasCode: string, bo: Session;

/** Has Bo create a group with Anna, who opens and accepts it. */
async function group(title: string, fill?: (chat: Chat) => Promise<unknown>): Promise<Chat> {
  const chat = await bo.createGroup(title, { members: ["@anna"] });
  await fill?.(chat);
  await anna.openChat(title);
  await anna.press("Accept");
  await anna.get("button", "Accept").waitFor({ state: "detached" });
  return chat;
}

const texts = async (chat: Chat) => (await chat.history()).messages.map(({ text }) => text);
const checkScreen = async (name: string) =>
  assert.deepEqual(await screenFaults(anna.page, name), []);

/** Like `it`, but the page starts afresh, and must have no incident. */
function check(name: string, run: () => Promise<void>): void {
  it(name, async () => {
    await anna.page.goto(site.url);
    await run().catch(async (error: unknown) => {
      await screenshot(anna.page, `failed-${name.replace(/\W+/g, "-")}`);
      console.error(await anna.page.locator("body").ariaSnapshot());
      throw error;
    });
    assert.deepEqual(anna.incidents.splice(0), []);
  });
}

describe("everyday use of the chat app", () => {
  before(async () => {
    [site, browser] = [await startSite(), await launch()];
    anna = await User.open(browser, site);
    annasCode = await anna.signUp("anna", "Anna");
    bo = (await signUpProgram(site, "bo")).session;
  });

  after(() => Promise.all([bo?.close(), browser?.close(), site?.stop()]));

  check(
    "the keyboard alone sends, edits and replies, and an input method sends nothing",
    async () => {
      const chat = await group("Keys");
      const { keyboard } = anna.page;
      const composer = anna.get("textbox", "Message");
      await composer.fill("にほん");
      await composer.dispatchEvent("keydown", { key: "Enter", isComposing: true });
      await keyboard.press("Shift+Enter");
      await keyboard.type("two");
      await keyboard.press("Enter");
      await anna.message("two").waitFor();
      await keyboard.press("ArrowUp");
      await anna.sees("button", "Cancel edit");
      await keyboard.type("!");
      await keyboard.press("Enter");
      await anna.message("two!").waitFor();
      await anna.get("region", "Messages").focus();
      await keyboard.press("ArrowUp");
      await keyboard.press("Enter");
      await anna.sees("menuitem", "Reply");
      await checkScreen("menu");
      await keyboard.press("Enter");
      await anna.sees("button", "Cancel reply");
      await keyboard.type("three");
      await keyboard.press("Enter");
      await anna.message("three").getByText("two!").waitFor();
      assert.deepEqual(await texts(chat), ["にほん\ntwo!", "three"]);
    },
  );

  check("a long history opens at the first unread message, and rows stay in place", async () => {
    const chat = await group("Long", async (chat) => {
      for (let id = 1; id <= 400; id++)
        await chat.send({ text: `No. ${id}. ${"word ".repeat(id % 40)}` });
    });
    await anna.page.getByText("New messages").waitFor();
    await anna.message("No. 1.").waitFor();
    const region = anna.get("region", "Messages");
    await region.press("End");
    await anna.message("No. 400.").waitFor();
    await chat.send({ text: "Followed" });
    await anna.message("Followed").waitFor();
    assert.equal(await anna.get("button", "Go to the newest message").count(), 0);

    const { shiftPx, most } = await region.evaluate(async (view) => {
      let [shiftPx, most] = [0, 0];
      while (!view.querySelector("[data-id='1']")) {
        // At first the reader outruns the loading, and waits at the very top.
        view.scrollTop -= most < 180 ? view.scrollTop : 500;
        const rows = [...view.querySelectorAll("article")];
        const row = rows.find((each) => each.getBoundingClientRect().top > 100)!;
        const { bottom } = row.getBoundingClientRect();
        await new Promise((resolve) => setTimeout(resolve, 40));
        shiftPx = Math.max(shiftPx, Math.abs(row.getBoundingClientRect().bottom - bottom));
        most = Math.max(most, rows.length);
      }
      return { shiftPx, most };
    });
    // The browser scrolls by whole pixels. So one rounding remains, but several must not add up.
    assert(shiftPx < 0.6, `a row moved by ${shiftPx} px`);
    assert(most <= 240);
    await anna.press("Go to the newest message");
    await anna.message("Followed").waitFor();
  });

  check("messages whose answers get lost arrive once and in order", async () => {
    const chat = await group("Tunnel");
    await anna.page.route("**/messages", async (route) => {
      const request = route.request();
      if (request.method() === "POST") {
        await fetch(request.url(), {
          method: "POST",
          headers: await request.allHeaders(),
          body: request.postData(),
        });
      }
      await route.abort();
    });
    await anna.send("one");
    await anna.send("two");
    await anna.page.getByText("Trying again").waitFor();
    await checkScreen("unsent");
    await anna.page.unrouteAll({ behavior: "ignoreErrors" });
    await anna.message("two").waitFor();
    assert.deepEqual(await texts(chat), ["one", "two"]);
  });

  check("a large file is written to the disk in pieces", async () => {
    const bytes = randomBytes(33_000_000);
    await group("Film", (chat) => chat.send({}, { files: [new File([bytes], "film.mp4")] }));
    // A test cannot operate the browser's file dialog, so it answers with a file of the origin's storage.
    await anna.page.evaluate(`globalThis.showSaveFilePicker = async ({ suggestedName }) =>
      (globalThis.chosen = await (await navigator.storage.getDirectory()).getFileHandle(suggestedName, { create: true }))`);
    await anna.press("Download film.mp4");
    await eventually(() =>
      anna.page.evaluate("globalThis.chosen?.getFile().then(({ size }) => size > 0)"),
    );
    const saved = await anna.page.evaluate<
      number[]
    >(`chosen.getFile().then((file) => file.arrayBuffer())
      .then((data) => crypto.subtle.digest("SHA-256", data)).then((hash) => [...new Uint8Array(hash)])`);
    assert.deepEqual(Buffer.from(saved), createHash("sha256").update(bytes).digest());
  });

  check("an admin renames a group, and adds, promotes and removes a member", async () => {
    await anna.press("New chat");
    await anna.fill("Group name", "Club");
    await anna.press("Create group");
    await anna.sees("heading", "Club");
    await anna.press("Chat details");
    await anna.press("Rename");
    await anna.fill("Group name", "Book club");
    await anna.press("Save");
    await anna.page.getByRole("dialog").getByText("Book club").waitFor();
    await anna.fill("Add by username", "bo");
    await anna.press("Add");
    const role = async () => (await bo.inbox()).find(({ title }) => title === "Book club")?.role;
    await anna.press("Actions for @bo");
    await anna.get("menuitem", "Make admin").click();
    await eventually(async () => (await role()) === "admin");
    await anna.press("Actions for @bo");
    await anna.get("menuitem", "Remove").click();
    await anna.press("Remove");
    await eventually(async () => !(await role()));
  });

  check("the app warns when the authority names another account for a username", async () => {
    const startChat = async () => {
      await anna.press("New chat");
      await anna.fill("Username", "bo");
      await anna.press("Start chat");
    };
    await startChat();
    await anna.sees("heading", "@bo");
    await anna.page.route("**/v1/calls", async (route) => {
      const response = await route.fetch();
      await route.fulfill({
        response,
        body: (await response.text()).replaceAll(bo.account, "ee".repeat(32)),
      });
    });
    await startChat();
    await anna.sees("dialog", "This name belongs to another account now");
    await checkScreen("name-changed");
    await anna.page.unrouteAll({ behavior: "ignoreErrors" });
  });

  check("a login is linked and removed, and the recovery code is replaced", async () => {
    const logins = anna.get("list", "Logins").getByRole("listitem");
    const proceed = () => anna.confirmAs("anna");
    await anna.press("Settings");
    await anna.press("Replace recovery code");
    await anna.fill("Present recovery code", annasCode);
    await proceed();
    const code = (await anna.page.getByTestId("recovery-code").textContent())!;
    await checkScreen("replace-code");
    await anna.press("I have saved it");
    await anna.fill("Recovery code", annasCode);
    await anna.press("Confirm");
    await anna.page.getByRole("alert").getByText("not the code").waitFor();
    await anna.fill("Recovery code", code);
    await anna.press("Confirm");
    await anna.get("dialog", "Replace the recovery code").waitFor({ state: "detached" });

    await anna.press("Link another login");
    await proceed();
    await anna.logInAgain(/use the new login/, "anna-at-work");
    await eventually(async () => (await logins.count()) === 2);
    await anna.press(/^Remove login/, logins.last());
    await anna.fill("Recovery code", code);
    await proceed();
    await eventually(async () => (await logins.count()) === 1);

    await anna.press("I lost my recovery code");
    await proceed();
    const announced = (await anna.page.getByTestId("recovery-code").textContent())!;
    await anna.press("I have saved it");
    await anna.fill("Recovery code", announced);
    await anna.press("Confirm");
    await anna.page.getByText("has asked to replace your recovery code").waitFor();
  });

  check(
    "a QR code's link adds a device only after consent, and signing out revokes it",
    async () => {
      const phone = await User.open(browser, site, PHONE);
      await phone.logIn("anna");
      await phone.press("Approve on another device");
      const qr = await phone.get("img", "QR code for approval").evaluate(qrPixels);
      await anna.page.goto(jsQR.default(Uint8ClampedArray.from(qr.data), qr.size, qr.size)!.data);
      await anna.sees("dialog", "Approve a new device?");
      await checkScreen("approve-link");
      assert.equal(await phone.get("heading", "Chats").count(), 0);
      await anna.press("Approve");
      await phone.press("Settings");
      await phone.press("Sign out");
      await phone.press("Sign out for good");
      await phone.sees("button", "Continue with Example");
      const revoked = anna.page.getByRole("alert").getByText("was revoked");
      await eventually(async () => {
        if (await revoked.isVisible()) return true;
        const dismiss = anna.page
          .getByRole("alert")
          .filter({ hasNotText: "was revoked" })
          .getByText("Dismiss");
        await dismiss.click({ timeout: 1_000 });
      });
    },
  );

  check(
    "a chat says why it is closed while custodians are down, and opens when they return",
    async () => {
      const chat = await group("Outage", (chat) => chat.send({ text: "Still here" }));
      const { deployment } = site;
      await anna.page.goto("about:blank");
      // The home loses the keys in its memory, too.
      await Promise.all([HOME, "ch", "is"].map((name) => deployment.node(name).kill()));
      await deployment.startNode(HOME);
      await anna.page.goto(`${site.url}#/chat/${chat.id}`);
      await anna.sees("heading", "This chat cannot be opened right now");
      await anna
        .get("list", "Custodians")
        .getByRole("listitem")
        .filter({ hasText: "Iceland" })
        .getByText("No answer")
        .waitFor();
      await checkScreen("outage");
      await deployment.startNode("is");
      await anna.message("Still here").waitFor();
    },
  );
});
