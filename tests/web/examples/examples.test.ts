// The examples of docs/integrate.md and docs/typescript.md, with a real OpenID provider.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import {
  Deployment,
  HOME,
  Process,
  type Provider,
  ROOT,
  type SignInService,
  WAIT_MS,
  eventually,
  freePort,
  logIn,
  program,
  startProvider,
  startService,
  temporaryDirectory,
} from "@quorate/harness";
import {
  type Message,
  Quorate,
  type Session,
  fileStore,
  keystore,
  memoryStore,
} from "@quorate/sdk/node";
import { Shop } from "../../../cli/typescript/examples/shop.ts";

const dir = temporaryDirectory();
const trustFile = join(dir, "trust.json");
const sessions: Session[] = [];
let deployment: Deployment, service: SignInService, provider: Provider;
let staff: Session, anna: Session;

const loginAs = (name: string) => ({
  openLogin: async (url: string) => void (await logIn(url, name)),
  showRecoveryCode() {},
});

async function signIn(name: string, store = memoryStore()): Promise<Session> {
  const trust = readFileSync(trustFile, "utf8");
  const q = await Quorate.connect(JSON.parse(trust).homes[0].urls, { trust, store });
  sessions.push(await q.signIn(loginAs(name)));
  return sessions.at(-1)!;
}

describe("a company's own service", { timeout: 5 * WAIT_MS }, () => {
  before(async () => {
    deployment = await Deployment.start();
    const port = await freePort();
    provider = await startProvider("shop", [`http://127.0.0.1:${port}`]);
    service = await startService(deployment, { port, providers: [provider] });
    const address = `${service.authority}=${service.url}`;
    writeFileSync(trustFile, await deployment.quorate("trust", "export", "--sign-in", address));
    [staff, anna] = await Promise.all([signIn("staff"), signIn("anna")]);
  });

  after(async () => {
    for (const session of sessions) session.close();
    provider?.close();
    await Promise.all([service?.process.kill(), deployment?.stop()]);
  });

  it("keeps its own JSON in a customer's chat, and only ids in its database", async () => {
    const [store, file] = [fileStore(join(dir, "shop")), join(dir, "shop.json")];
    await staff.createBot(store, loginAs("staff"));
    const bot = await signIn("nobody", store);
    let shop = new Shop(bot, file);
    const chat = await anna.dialogue(bot.account);
    const proof = await chat.append({ nonce: shop.nonceFor("user-17") });

    // Another user names Anna's message before she does, or one that proves nothing.
    const refuses = (named: Message, why = /not proved/, user = "thief") =>
      assert.rejects(shop.addCustomer(user, named), why);
    await refuses(proof);
    const nonce = shop.nonceFor("thief");
    await refuses(proof);
    const group = await staff.createGroup("Trap", { members: [anna.account, bot.account] });
    await refuses(await group.append({ nonce }));
    await refuses(await chat.append({ nonce, forwarded_from: "thief" }));
    await refuses(await (await bot.dialogue(staff.account)).append({ nonce }));
    await assert.rejects(shop.eraseCustomer("thief"), /not a customer/);

    await shop.addCustomer("user-17", proof);
    await refuses(proof, /not proved/, "user-17");
    const second = await chat.append({ nonce });
    await refuses(second, /already bound/);
    const elsewhere = await staff.dialogue(bot.account);
    await refuses(
      await elsewhere.append({ nonce: shop.nonceFor("user-17") }),
      /already bound/,
      "user-17",
    );

    const items = [{ sku: "tea", price: 0.1, note: null }];
    const order = { type: "order", text: "Your order", status: "open", items, id: 2 ** 53 - 1 };
    await shop.addOrder("user-17", 7, order);
    await shop.addOrder("user-17", 7, order);
    await shop.addOrder("user-17", 8, { replyTo: "a field like any other" });

    const stored = async () =>
      (await chat.history({ after: second.id })).messages.map((m) => JSON.stringify(m.json()));
    assert.deepEqual(await stored(), [
      JSON.stringify(order),
      '{"replyTo":"a field like any other"}',
    ]);
    await shop.updateOrder(7, { status: "paid" });
    assert.equal((await stored())[0], JSON.stringify({ ...order, status: "paid" }));
    await shop.updateOrder(7, { text: "Thanks" });
    assert.deepEqual(await shop.order(7), { ...order, status: "paid", text: "Thanks" });

    // Anna writes while the backend is down, twice.
    async function nextFromCustomer() {
      const [stop, seen] = [new AbortController(), [] as unknown[]];
      const isSaved = (id: number) =>
        JSON.parse(readFileSync(file, "utf8")).cursor.includes(`[${id},`);
      shop = new Shop(bot, file);
      const following = shop.follow(async (user, m) => void seen.push(user, m.json()), stop.signal);
      const { last } = await chat.info();
      await eventually(() => seen.length > 0 && isSaved(last));
      stop.abort();
      await following;
      return seen;
    }
    const question = await chat.append({ ask: "when?" });
    // The messages with the nonces come first.
    assert.deepEqual((await nextFromCustomer()).slice(6), ["user-17", { ask: "when?" }]);
    await question.replace({ cancel: 7 });
    assert.deepEqual(await nextFromCustomer(), ["user-17", { cancel: 7 }]);
    assert.doesNotMatch(readFileSync(file, "utf8"), /tea|paid|cancel/);

    assert.match((await shop.eraseOrder(7)).level, /unreadable|purged/);
    assert.equal((await stored()).length, 2);
    assert.equal((await shop.eraseCustomer("user-17")).level, "pending");
    assert.deepEqual(await stored(), []);

    // She returns while that deletion is pending.
    const again = await anna.dialogue(bot.account);
    await shop.addCustomer("user-17", await again.append({ nonce: shop.nonceFor("user-17") }));
    await shop.addOrder("user-17", 9, { status: "open" });

    // A timer would delete an order that the shop has acknowledged.
    await again.setTimer(3600);
    await assert.rejects(shop.addOrder("user-17", 10, {}), /has set a timer/);
    await again.setTimer(undefined);
    const racing = new Shop(
      {
        ...bot,
        chat: (id) => ({
          ...bot.chat(id),
          async append(content, options) {
            await again.setTimer(3600);
            const message = await bot.chat(id).append(content, options);
            await again.setTimer(undefined);
            return message;
          },
        }),
      },
      file,
    );
    await assert.rejects(racing.addOrder("user-17", 10, { timed: true }), /timer has changed/);
    await shop.addOrder("user-17", 10, { timed: false });
    assert.deepEqual(await shop.order(10), { timed: false });
  });

  it("runs a bot that answers each message once, whenever it is killed", async () => {
    const home = join(dir, "echo");
    const store = fileStore(home);
    const account = await staff.createBot(store, loginAs("staff"));
    await store.set("bot", account);
    const example = join(ROOT, "cli/typescript/examples/echo-bot.ts");
    const command = [process.execPath, example, trustFile, home, "echo"];
    const start = () => new Process(command, join(dir, "echo.log"));
    const [chat, later] = [await anna.dialogue(account), () => staff.dialogue(account)];
    const answers = async (of = chat) =>
      (await of.history()).messages.flatMap(({ mine, text }) => (mine ? [] : text.slice(10)));
    const answered = (text: string, of = chat) =>
      eventually(async () => (await answers(of)).includes(text));

    let bot = start();
    const one = await chat.send({ text: "one" });
    await answered("one");
    const cursor = await eventually(async () => {
      const saved = String(await store.get("cursor"));
      return saved.includes(`"${chat.id}":[2,`) && saved;
    });
    await bot.kill();

    await one.edit({ text: "an edit" });
    const two = await (await chat.send({ text: "too" })).edit({ text: "two" });
    const begun = await later();
    await begun.send({ text: "hello" });
    bot = start();
    await answered("two");
    await answered("hello", begun);
    await bot.kill();

    // As if the bot had died between its answers and the checkpoint.
    await store.set("cursor", cursor);
    await two.edit({ text: "another edit" });
    await chat.send({ text: "three" });
    await begun.send({ text: "bye" });
    bot = start();
    await answered("three");
    await answered("bye", begun);
    await bot.kill();
    assert.deepEqual(await answers(), ["one", "two", "three"]);
    assert.deepEqual(await answers(begun), ["hello", "bye"]);
    assert.doesNotMatch(bot.output(), /Error/);
  });

  it("lets `quorate watch` continue from a cursor of the SDK, and outlast the home", async () => {
    const [keys, file] = [join(dir, "keystore"), join(dir, "cursor.json")];
    await deployment.quorate("--keystore", keys, "login", "--name", "watcher");
    const me = await signIn("nobody", await keystore(keys));
    const chat = await me.createGroup("Notes");
    await chat.send({ text: "seen before" });
    const checkpoint = async (cursor: string) => {
      for await (const change of me.changes({ cursor })) {
        assert.notEqual(change.type, "message");
        if (change.type === "checkpoint") return change.cursor;
      }
      assert.fail("no checkpoint");
    };
    writeFileSync(file, await checkpoint("now"));
    await chat.send({ text: "while it was down" });

    const global = ["--deployment", deployment.dir, "--keystore", keys];
    const command = [program("quorate"), ...global, "watch", "--cursor", file];
    const watch = new Process(command, join(dir, "watch.log"));
    const prints = async (text: string) => {
      await eventually(() => watch.output().includes(text) || !watch.running);
      assert.ok(watch.running, watch.output());
    };
    await prints("while it was down");
    await deployment.node(HOME).kill();
    await prints("keeps trying");
    await deployment.startNode(HOME);
    await eventually(() => chat.send({ text: "after the outage" }, { key: "once" }));
    await prints("after the outage");
    await eventually(() => readFileSync(file, "utf8").includes("[3,0,0]"));
    await watch.kill();
    assert.doesNotMatch(watch.output(), /seen before/);
    const saved = readFileSync(file, "utf8");
    assert.deepEqual(JSON.parse(await checkpoint(saved)), JSON.parse(saved));
  });
});
