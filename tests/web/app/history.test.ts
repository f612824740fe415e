// The app against a home that lies to get old history, and against one that is honest about it.

import { HOME, eventually, temporaryDirectory } from "@quorate/harness";
import {
  type Browser,
  type Site,
  launch,
  screenFaults,
  screenshot,
  startSite,
} from "@quorate/harness/browser";
import { type Chat, type Session, monthOf } from "@quorate/sdk";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, before, describe, it } from "node:test";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

// The packaged node lacks the failpoint that makes keys old.
if (process.env.QUORATE_DEBUG_NODE)
  process.env.QUORATE_BIN = dirname(process.env.QUORATE_DEBUG_NODE);

const DAY_MS = 24 * 3_600_000;
/** In the middle of a month, over a year ago. */
const OLDEST_MS = monthOf(Date.now() - 450 * DAY_MS).fromMs + 14 * DAY_MS;
const OLDER_MS = Date.now() - 50 * DAY_MS;
const MONTH = new Date(OLDEST_MS).toLocaleString("en-GB", { month: "long", year: "numeric" });
const AUDITOR_KEY = join(temporaryDirectory(), "auditor.key");

let site: Site, browser: Browser, anna: User, bo: Session, trip: Chat, silent: Chat;
/** The `authorization` headers that the home has got from the app. */
const captured = new Set<string>();

/** Returns the different values of `old` in the captured grants. */
function signedDates(): { from: number; to: number }[] {
  const claims = [...captured].map((grant) => Buffer.from(grant.split(".")[1]!, "base64url"));
  const all = claims.flatMap((json) => JSON.parse(String(json)).old ?? []);
  return [...new Map(all.map((old) => [JSON.stringify(old), old])).values()];
}

/** Uses every captured grant on every message of the trip. Returns the ids that open. */
async function steal(): Promise<number[]> {
  const opened = new Set<number>();
  for (const id of [1, 2, 3]) {
    for (const authorization of captured) {
      const url = `${site.deployment.homeUrls[0]}/v1/chats/${trip.id}/messages/${id}`;
      const reply = await (await fetch(url, { headers: { authorization } })).json();
      if (reply.content) opened.add(id);
    }
  }
  return [...opened];
}

/** Counts the shares of old keys that the custodians' logs show as released. */
async function oldReleases(): Promise<number> {
  const run = ["audit", "run", "--key", AUDITOR_KEY, "--keep", join(temporaryDirectory(), "kept")];
  // Placement and drill are inconclusive here, which gives exit code 2. The count needs only whole logs.
  const { logs, findings } = await site.deployment.json(...run).catch((error) => {
    if (error.code !== 2) throw error;
    return JSON.parse(error.stdout);
  });
  assert.deepEqual(
    [findings, Object.values<any>(logs).map(({ read }) => read)],
    [[], [true, true, true]],
  );
  return Object.values<any>(logs).reduce((sum, { tally }) => sum + tally.released_old, 0);
}

/** Restarts the home, which then has no key in memory, and gives new keys this date. */
async function dateKeys(dateMs: number): Promise<void> {
  const FAILPOINTS = `home::key_date=return(${Date.now() - dateMs})`;
  await site.deployment.node(HOME).kill();
  await site.deployment.startNode(HOME, 1, { FAILPOINTS });
  await eventually(() => bo.chats());
}

/** Replaces the home's replies at these paths. A reply with a `code` is a refusal. */
const lie = (path: RegExp, json: object) =>
  anna.page.route(
    (url) => path.test(url.pathname),
    (route) => route.fulfill({ status: "code" in json ? 403 : 200, json }),
  );

/** Loads the page once with rows whose last message is the oldest. A route cannot change a stream. */
async function reloadWithFalseRows(): Promise<void> {
  await anna.page.addInitScript((dateMs) => {
    if (sessionStorage.getItem("lied")) return;
    sessionStorage.setItem("lied", "yes");
    const honest = fetch;
    const falsify = (text: string) =>
      text.replace(/"last":\d+/g, '"last":1').replace(/"(last_(key_)?ms)":\d+/g, `"$1":${dateMs}`);
    globalThis.fetch = async (url, init) => {
      const response = await honest(url, init);
      if (!String(url).includes("/v1/sync")) return response;
      const body = response
        .body!.pipeThrough(new TextDecoderStream())
        .pipeThrough(new TransformStream({ transform: (text, out) => out.enqueue(falsify(text)) }))
        .pipeThrough(new TextEncoderStream());
      return new Response(body, response);
    };
  }, OLDEST_MS);
  await anna.page.reload();
  await anna.row("Trip").getByText(MONTH.slice(-4)).waitFor();
}

async function scrollUp(): Promise<void> {
  await anna.get("region", "Messages").hover();
  await anna.page.mouse.wheel(0, -400);
}

async function search(words: string): Promise<void> {
  await anna.get("searchbox", "Search chats and messages").fill(words);
  await anna.page.keyboard.press("Enter");
}

const checkScreen = async (name: string) =>
  assert.deepEqual(await screenFaults(anna.page, name), []);

/** Like `it`, with a fresh page and an honest home. */
function check(name: string, run: () => Promise<void>): void {
  it(name, async () => {
    await anna.page.unrouteAll();
    await anna.page.goto(site.url);
    captured.clear();
    await run().catch(async (error: unknown) => {
      await screenshot(anna.page, `failed-${name.replace(/\W+/g, "-")}`);
      console.error(await anna.page.locator("body").ariaSnapshot());
      throw error;
    });
    assert.deepEqual(anna.incidents.splice(0), []);
  });
}

describe("old history in the chat app", () => {
  before(async () => {
    [site, browser] = [await startSite(), await launch()];
    const auditor = await site.deployment.json(
      "audit",
      "init-key",
      "--no-passphrase",
      "--out",
      AUDITOR_KEY,
    );
    await site.deployment.quorate(
      "audit",
      "credential",
      "issue",
      `Treuhand=${auditor.public}`,
      "--reason=test",
      "--for-days=1",
    );
    bo = (await signUpProgram(site, "bo")).session;
    [trip, silent] = [await bo.createGroup("Trip"), await bo.createGroup("Silent")];
    await dateKeys(OLDEST_MS);
    await trip.send({ text: "At the harbour" });
    await silent.send({ text: "Goodbye" }, { files: [new File(["north"], "map.txt")] });
    await dateKeys(OLDER_MS);
    await trip.send({ text: "In the hills" });
    await dateKeys(Date.now());
    await trip.send({ text: "Back home", replyTo: 1 });

    anna = await User.open(browser, site);
    await anna.signUp("anna", "Anna");
    anna.page.on("request", (request) => {
      const { authorization } = request.headers();
      if (authorization) captured.add(authorization);
    });
    for (const chat of [trip, silent]) {
      await chat.add("@anna", { admin: true, history: true });
      await anna.openChat((await chat.info()).title);
      await anna.page.getByText("Older unread messages.").waitFor();
      if (chat === trip) await checkScreen("old-unread");
      await anna.press("Accept");
      await anna.get("button", "Accept").waitFor({ state: "detached" });
    }
    // With nothing unread, the app asks only for the newest page, which the lies below replace.
    await anna.openChat("Trip");
    await anna
      .row("Trip")
      .getByRole("img", { name: /unread/ })
      .waitFor({ state: "detached" });
  });

  after(() => Promise.all([bo?.close(), browser?.close(), site?.stop()]));

  check("a lying home gets no old key, and one scroll releases one month", async () => {
    const date_ms = OLDEST_MS;
    const beyond = { id: 1, date_ms: OLDER_MS };
    await lie(/(messages\/[1-9]|objects\/.*)$/, { code: "grant_date", detail: "old", date_ms });
    await lie(/messages$/, { messages: [], beyond });
    await lie(/plan$/, { epochs: [[0, 1]], needs_ms: [date_ms], is_admin: true, pending: false });
    const hits = [{ id: 1, stored_ms: date_ms }];
    await lie(/search$/, { hits, skipped: [], keys_fetched: 0, older_ms: date_ms });
    await reloadWithFalseRows();
    for (let openings = 0; openings < 50; openings++) {
      await anna.openChat(openings % 2 ? "Silent" : "Trip");
      await anna.sees("button", /^Show \w+ \d+$/);
    }

    const content = {
      text: "Forged",
      reply_to_message_id: 1,
      "quorate:files": { photo: "f1".repeat(16) },
    };
    const forged = {
      id: 3,
      revision: 0,
      sent_ms: date_ms,
      key_ms: date_ms,
      account: bo.account,
      content,
    };
    await lie(/messages$/, { messages: [forged], closed: [{ id: 2, date_ms }], beyond });
    await anna.openChat("Trip");
    await eventually(async () => (await anna.get("button", `Show ${MONTH}`).count()) === 3);
    await checkScreen("old-stubs");
    await anna.get("region", "Messages").dispatchEvent("wheel", { deltaY: -400 });
    await anna.act("Forged", "Delete");
    await anna.press("Delete for me");
    await anna.sees("button", `Open ${MONTH}`);
    await checkScreen("old-deletion");
    await anna.close();
    await anna.close();
    await search("harbour");
    await anna.sees("button", /^Search back to/);
    assert.deepEqual([signedDates(), await steal(), await oldReleases()], [[], [3], 0]);

    await anna.page.unrouteAll();
    await anna.page.reload();
    await anna.message("Back home").waitFor();
    await scrollUp();
    await anna.message("In the hills").waitFor();
    assert.deepEqual([signedDates().length, await steal()], [1, [2, 3]]);
    await eventually(async () => (await oldReleases()) > 0);
  });

  check("a chat that the home shows under another title opens no dates unasked", async () => {
    const profile = { id: 0, revision: 0, sent_ms: 1, account: bo.account };
    await lie(new RegExp(`${trip.id}/messages/0$`), { ...profile, content: { name: "Family" } });
    await anna.page.reload();
    await anna.openChat("Family");
    await anna.message("Back home").waitFor();
    await scrollUp();
    await anna.press(/^Show \w+ \d+$/, anna.page.locator(".edge"));
    await anna.page.getByText("Its name has changed since you confirmed it").waitFor();
    await checkScreen("other-title");
    await anna.press("Cancel");
    await search("harbour");
    await anna.press("In this chat");
    await anna.press(/^Search back to/);
    await anna.page.getByText("Its name has changed since you confirmed it").waitFor();
    await anna.press("Cancel");
    assert.deepEqual(signedDates(), []);

    await anna.page.unrouteAll();
    await anna.page.reload();
    await anna.sees("heading", "Trip");
    await anna.press(/^Show \w+ \d+$/, anna.page.locator(".edge"));
    await anna.press("It is the right chat");
    await anna.message("In the hills").waitFor();
  });

  check("a gesture goes on while its events miss the messages", async () => {
    const message = {
      id: 3,
      revision: 0,
      sent_ms: 1,
      account: bo.account,
      content: { text: "Today" },
    };
    const page = (id: number, date_ms: number) => ({
      messages: [{ ...message, id }],
      beyond: { id: id - 1, date_ms },
    });
    await lie(/messages$/, page(3, OLDER_MS));
    await anna.openChat("Trip");
    await anna.message("Today").waitFor();
    await lie(/messages$/, page(2, OLDER_MS - 30 * DAY_MS));
    // The events' own times are 200 ms apart, however busy the machine is.
    const input = await anna.page.context().newCDPSession(anna.page);
    let timestamp = Date.now() / 1000;
    const wheelAt = (x: number) =>
      input.send("Input.dispatchMouseEvent", {
        type: "mouseWheel",
        x,
        y: 400,
        deltaX: 0,
        deltaY: -20,
        timestamp: (timestamp += 0.2),
      });
    await wheelAt(700);
    await anna.message("Today").nth(1).waitFor();
    for (const x of [100, 100, 700]) await wheelAt(x);
    await anna.get("button", /^Show \w+ \d+$/).click({ trial: true });
    assert.equal(signedDates().length, 1);
  });

  check("a click counts only for a month that has been on the screen", async () => {
    const clicked = anna.page.evaluate(
      () =>
        new Promise<void>((resolve) => {
          new MutationObserver((_, observer) => {
            const button = document.querySelector<HTMLElement>(".edge button");
            if (!button) return;
            observer.disconnect();
            button.click();
            resolve();
          }).observe(document.body, { childList: true, subtree: true });
        }),
    );
    await Promise.all([clicked, anna.openChat("Silent")]);
    await anna.get("button", `Show ${MONTH}`).click({ trial: true });
    assert.deepEqual(signedDates(), []);
  });

  check(
    "one click opens a silent chat's last month, for its files and deletions, too",
    async () => {
      await anna.openChat("Silent");
      await anna.page.getByText("Older unread messages.").waitFor();
      await anna.press(`Show ${MONTH}`);
      assert.equal(readFileSync(await anna.download("Download map.txt"), "utf8"), "north");
      await anna.act("Goodbye", "Delete");
      await anna.press("Delete for everyone");
      await anna.press("Show proof");
      await anna.sees("heading", "Unreadable, and proven");
      const { fromMs, toMs } = monthOf(OLDEST_MS);
      assert.deepEqual(signedDates(), [
        { from: (fromMs - 7 * DAY_MS) / 1000, to: toMs / 1000 + 3 * 3_600 },
      ]);
    },
  );

  check("a search goes back one year for each click, and its hit opens", async () => {
    await search("harbour");
    await anna.press(/^Search back to/);
    await eventually(() => signedDates().length === 1);
    await anna.sees("button", /^Search back to/);
    await checkScreen("old-search");
    await anna.press(/^Search back to/);
    await anna.get("list", "Search results").getByRole("link").click();
    await anna.message("At the harbour").waitFor();
    await anna.page.getByText(`Open to the server: ${MONTH}`, { exact: true }).waitFor();
    await checkScreen("old-month");
    assert.deepEqual(
      signedDates()
        .slice(0, -1)
        .map(({ from, to }) => Math.round((to - from) / 86_400)),
      [372, 737],
    );
  });

  check("an old message that was only hidden is destroyed after one question", async () => {
    await (await trip.message(1, { old: monthOf(OLDEST_MS) }))!.delete({ hideOnly: true });
    await anna.row("Trip").getByText("Finish deletion").waitFor();
    await anna.openChat("Trip");
    await anna.sees("button", "Finish deletion");
    await checkScreen("unfinished-deletion");
    await anna.press("Finish deletion");
    await anna.sees("button", `Open ${MONTH}`);
    assert.deepEqual(signedDates(), []);
    await anna.press(`Open ${MONTH}`);
    await anna.page.getByText("A deletion here is not finished").waitFor({ state: "detached" });
  });

  check("who leaves a group can hide their messages, and a block declines a request", async () => {
    const chat = await bo.createGroup("Club", { members: ["@anna"] });
    await anna.openChat("Club");
    await anna.send("Mine");
    await eventually(() => chat.message(1));
    await anna.confirmAndOpenDetails();
    await anna.press("Leave chat");
    await anna.press("Hide my messages and leave");
    await anna.get("dialog", "Leave this chat?").waitFor({ state: "detached" });
    await anna.row("Club").waitFor({ state: "detached" });
    assert.equal(await chat.message(1), undefined);

    const { session } = await signUpProgram(site, "spam");
    const request = await session.dialogue("@anna");
    await anna.openChat("@spam");
    await anna.press("Block");
    await anna.press("Block", anna.get("dialog", /^Block /));
    await eventually(async () => (await request.info()).partnerLeft);
    session.close();
  });

  check("a last admin's refused departure hides nothing", async () => {
    await anna.press("New chat");
    await anna.fill("Group name", "Choir");
    await anna.press("Create group");
    await anna.sees("heading", "Choir");
    await anna.press("Chat details");
    await anna.fill("Add by username", "bo");
    await anna.press("Add");
    await anna.sees("button", "Actions for @bo");
    await anna.close();
    await anna.send("Stays");
    const chat = bo.chat(anna.page.url().slice(-64));
    await eventually(() => chat.message(1));
    await anna.press("Chat details");
    await anna.press("Leave chat");
    await anna.press("Hide my messages and leave");
    await anna.page.getByRole("alert").getByText("Appoint another admin").waitFor();
    assert.equal((await chat.message(1))?.text, "Stays");
  });

  check("a program that has left hides its messages", async () => {
    const chat = await bo.createGroup("Left");
    await chat.add("@anna", { admin: true });
    await chat.send({ text: "Regret" });
    assert.equal(await chat.retryDeletions(), false);
    await anna.openChat("Left");
    await anna.message("Regret").waitFor();
    await anna.press("Accept");
    await anna.get("button", "Accept").waitFor({ state: "detached" });
    await chat.leave();
    await chat.hideOwn();
    await anna.message("Regret").waitFor({ state: "detached" });
  });

  // Bo cannot add Anna to a chat after this, so it runs last.
  check(
    "who blocks can still delete for both, and a cancellation brings none of it back",
    async () => {
      const dialogue = await bo.dialogue("@anna");
      const texts = async () => (await dialogue.history()).messages.map(({ text }) => text);
      await dialogue.send({ text: "Send it" });
      await anna.openChat("@bo");
      await anna.sendFile("private.txt", "text/plain", Buffer.from("private"), "Here");
      const file = await eventually(async () => (await dialogue.message(2))?.files[0]);
      await anna.press("Chat details");
      await anna.press("Block", anna.get("dialog", "Chat details"));
      await anna.press("Block", anna.get("dialog", /^Block /));
      await anna.press("Leave chat");
      await assert.rejects(dialogue.send({ text: "More" }), { code: "blocked" });
      await checkScreen("leave-dialogue");
      await anna.press("Delete for both and leave");
      await anna.row("@bo").waitFor({ state: "detached" });
      await eventually(async () => (await dialogue.info()).partnerLeft);
      assert.deepEqual(await texts(), []);
      await dialogue.cancelDeletion((await dialogue.pendingDeletions())[0]!.id);
      assert.deepEqual(await texts(), ["Send it"]);
      await assert.rejects(file.blob(), { kind: "not_found" });
    },
  );
});
