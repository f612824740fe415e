// A bot that repeats what it is told in a dialogue. Its first run asks its owner to log in.
//
//   node --import tsx examples/echo-bot.ts TRUST_FILE DIRECTORY USERNAME

import { readFileSync } from "node:fs";
import { Quorate, fileStore } from "@quorate/sdk/node";

const [trustFile = "", directory = "", username = ""] = process.argv.slice(2);
const trust = readFileSync(trustFile, "utf8");
const homes: string[] = JSON.parse(trust).homes[0].urls;
const store = fileStore(directory);

if (!(await store.get("bot"))) {
  const owner = await (await Quorate.connect(homes, { trust })).signIn();
  console.log("Log in again with the same name, to confirm the new bot.");
  await store.set("bot", await owner.createBot(store));
}
const bot = await (await Quorate.connect(homes, { trust, store })).signIn();
await bot.setProfile({ username });

// A stranger's dialogue is a request, whose messages are not read by default.
for await (const change of bot.changes({ messages: (chat) => chat.kind === "dialogue" })) {
  if (change.type === "online" && change.home === bot.home)
    console.log(`@${username} is listening`);
  if (change.type !== "message" || change.message.mine || change.message.revision > 0) continue;
  const { chat, id, text } = change.message;
  // One person who has blocked the bot must not stop it.
  await bot
    .chat(chat)
    .send({ text: `You said: ${text}`, replyTo: id })
    .catch(console.error);
}
