// Measures the chat app, and exits with 1 if it misses a target. See docs/benchmarks.md.
//   npm run speed --workspace tests/web -- [--chats 1000] [--messages 100000] [--rounds 40]

import { HOME, temporaryDirectory } from "@quorate/harness";
import { launch, startSite } from "@quorate/harness/browser";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { scrollUpTo, timeOfText } from "./in-page.ts";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

const { values } = parseArgs({
  options: {
    chats: { type: "string", default: "1000" },
    messages: { type: "string", default: "100000" },
    rounds: { type: "string", default: "40" },
  },
});
const [chats, messages, rounds] = [+values.chats, +values.messages, +values.rounds];

function percentile(numbers: number[], share: number): number {
  return numbers.toSorted((a, b) => a - b)[Math.ceil(numbers.length * share) - 1]!;
}

function report(what: string, value: number, limit?: number): void {
  const met = limit === undefined || value <= limit;
  const verdict = limit === undefined ? "" : ` (target: ${limit}, ${met ? "met" : "MISSED"})`;
  console.log(`${what}: ${Math.round(value)}${verdict}`);
  if (!met) process.exitCode = 1;
}

const site = await startSite({ homeNodes: 3 });
const { deployment } = site;
const { session, recoveryCode } = await signUpProgram(site, "anna");

console.error(`Creating ${chats} chats, and one with ${messages} messages…`);
let created = 0;
async function createChats() {
  while (created < chats) {
    const chat = await session.createGroup(`Group ${++created}`);
    await chat.send({ text: "See you there" });
  }
}
await Promise.all(Array.from({ length: 8 }, createChats));

const history = Array.from({ length: messages }, (_, index) => ({
  id: index + 1,
  type: "message",
  date_unixtime: String(1_700_000_000 + 60 * index),
  text: `Number ${index + 1}. ${"Some texts are longer than others. ".repeat(index % 7)}`,
}));
const file = join(temporaryDirectory(), "result.json");
writeFileSync(
  file,
  JSON.stringify({ name: "History", type: "private_group", id: 1, messages: history }),
);
await deployment.quorate("login", "--name", "importer");
await deployment.quorate("import", "telegram", file);
await deployment.quorate("chat", "add", "History", session.account, "--history");
for (const chat of await session.chats()) if (chat.request) await session.chat(chat.id).markRead();
session.close();

const browser = await launch();
const [anna, bo] = [await User.open(browser, site), await User.open(browser, site)];
await anna.recover("anna", recoveryCode);
await anna.close();
await anna.row("History").waitFor();

/** Loads the page, and returns the time until a chat's title is on the screen. */
async function loadInboxMs(): Promise<number> {
  await anna.page.goto(site.url, { waitUntil: "commit" });
  const shownMs = await anna.page.evaluate(timeOfText, ["a", `Group ${chats}`] as const);
  return shownMs - (await anna.page.evaluate(() => performance.timeOrigin));
}
const loads = [];
for (let round = 0; round < 9; round++) loads.push(await loadInboxMs());
report(`inbox of ${chats} chats after loading the page, median, ms`, percentile(loads, 0.5), 1000);

await anna.page.goto("about:blank");
await Promise.all([1, 2, 3].map((node) => deployment.node(HOME, node).kill()));
await Promise.all([1, 2, 3].map((node) => deployment.startNode(HOME, node)));
report("the same after a restart of the home, which then has no key, ms", await loadInboxMs());

await anna.openChat("History");
await anna.message(`Number ${messages}.`).waitFor();
const { framesMs, elementsMax } = await anna
  .get("region", "Messages")
  .evaluate(scrollUpTo, { text: "Number 1.", stepPx: 1500 });
report(`scrolling through ${messages} messages, s`, framesMs.reduce((a, b) => a + b) / 1000);
report("time between frames, median, ms", percentile(framesMs, 0.5));
report("time between frames, p95, ms", percentile(framesMs, 0.95), 50);
report("most elements in the history", elementsMax, 10_000);

await bo.signUp("bo", "Bo");
await bo.press("New chat");
await bo.fill("Username", "anna");
await bo.press("Start chat");
await bo.send("Hello");
await anna.openChat("Bo");
await anna.press("Accept");
await anna.message("Hello").waitFor();
await bo.page.evaluate(`addEventListener("keydown", () => (globalThis.sentMs = Date.now()), true)`);
const deliveries = [];
for (let round = 0; round < rounds; round++) {
  const text = `Round ${round}.`;
  await bo.fill("Message", text);
  const shown = anna.page.evaluate(timeOfText, ["article, [role=article]", text] as const);
  await bo.page.keyboard.press("Enter");
  deliveries.push((await shown) - (await bo.page.evaluate<number>("sentMs")));
}
report("from the key press to the other screen, median, ms", percentile(deliveries, 0.5), 150);
report("the same, p95, ms", percentile(deliveries, 0.95));

await browser.close();
await site.stop();
