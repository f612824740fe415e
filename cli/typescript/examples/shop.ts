// The part of a shop's backend that uses Quorate. `docs/integrate.md` explains it.
//
// Each customer has a dialogue with the shop's bot, and each order is one message in it. The shop's
// own database has only ids, so a copy of it shows no order.

import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import type { Chat, Content, Deletion, Message, Session } from "@quorate/sdk/node";

/** Stands for your tables. */
interface Database {
  /** The chat of each of your user ids. */
  chats: Map<string, string>;
  /** Where each of your order numbers is stored. */
  orders: Map<number, { chat: string; id: number; sentMs: number }>;
  cursor: string;
}

/** Throws if a timer would delete new orders. Else returns the statement that ended the last one, or 0. */
async function withoutTimerSince(chat: Chat): Promise<number> {
  // `chat.info()` can lag behind the home.
  const { statements, hasOlder } = await chat.statements();
  const last = statements.findLast(({ change }) => change === "timer");
  if (last ? last.timerS !== undefined : hasOlder) throw new Error("the customer has set a timer");
  return last?.number ?? 0;
}

export class Shop {
  readonly #bot: Session;
  readonly #file: string;
  readonly #db: Database;
  /** Stands for a field of your users' sessions. */
  readonly #nonces = new Map<string, string>();

  constructor(bot: Session, file: string) {
    const saved = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : { cursor: "start" };
    this.#db = { chats: new Map(saved.chats), orders: new Map(saved.orders), cursor: saved.cursor };
    this.#bot = bot;
    this.#file = file;
  }

  /** Give this to the app of a logged-in user. It writes `{ nonce }` into its dialogue with the bot. */
  nonceFor(user: string): string {
    this.#nonces.set(user, randomUUID());
    return this.#nonces.get(user)!;
  }

  /** Call it when that app names its message. Anybody can name ids, so only the nonce is proof. */
  async addCustomer(user: string, proof: { chat: string; id: number }): Promise<void> {
    const [chat, nonce] = [this.#bot.chat(proof.chat), this.#nonces.get(user)];
    // In a group, other members would read the orders.
    const isDialogue = (await chat.info()).kind === "dialogue";
    const message = isDialogue ? await chat.message(proof.id) : undefined;
    // Users can make the bot write their words, and can get a friend to forward them.
    if (!nonce || message?.mine || !isDeepStrictEqual(message?.json(), { nonce }))
      throw new Error(`${user} has not proved that the dialogue is theirs`);
    // Each chat has one user and each user one chat, or an erasure would hit too much or too little.
    if ([...this.#db.chats].some(([other, id]) => (other === user) !== (id === chat.id)))
      throw new Error("the dialogue or the user is already bound");
    this.#db.chats.set(user, chat.id);
    this.#commit();
    await chat.accept();
    this.#nonces.delete(user);
  }

  /** After a crash or an error, repeat the call: the key makes the home store the order once. */
  async addOrder(user: string, number: number, order: Content): Promise<void> {
    if (this.#db.orders.has(number)) return;
    const dialogue = this.#chatOf(user);
    const since = await withoutTimerSince(dialogue);
    // A retry must not get back a message that was stored under a timer.
    const { chat, id, sentMs } = await dialogue.append(order, { key: `order-${number}-${since}` });
    if ((await withoutTimerSince(dialogue)) !== since) throw new Error("the timer has changed");
    this.#db.orders.set(number, { chat, id, sentMs });
    this.#commit();
  }

  async order(number: number): Promise<Content> {
    return (await this.#messageOf(number)).json();
  }

  /** Changes only these fields. Fails with `conflict` if another process was faster. */
  async updateOrder(number: number, fields: Content): Promise<void> {
    await (await this.#messageOf(number)).edit(fields);
  }

  /** Returns once the custodians have signed that nobody can read the order any more. */
  async eraseOrder(number: number): Promise<Deletion> {
    const deletion = await (await this.#messageOf(number)).delete({ wait: "unreadable" });
    this.#db.orders.delete(number);
    this.#commit();
    return deletion;
  }

  /** Hides everything at once. The destruction begins a day later, unless one of the two cancels it. */
  async eraseCustomer(user: string): Promise<Deletion> {
    const chat = this.#chatOf(user);
    const deletion = await chat.delete();
    this.#db.chats.delete(user);
    for (const [number, at] of this.#db.orders)
      if (at.chat === chat.id) this.#db.orders.delete(number);
    this.#commit();
    return deletion;
  }

  /** Passes on what customers write, at least once, until the signal aborts. */
  async follow(handle: (user: string, message: Message) => Promise<void>, signal: AbortSignal) {
    // Dialogues that strangers begin are requests, and stay unread.
    for await (const change of this.#bot.changes({ cursor: this.#db.cursor, signal })) {
      if (change.type === "checkpoint") {
        this.#db.cursor = change.cursor;
        this.#commit();
      } else if (change.type === "message" && !change.message.mine) {
        const [user] = [...this.#db.chats].find(([, chat]) => chat === change.chat) ?? [];
        if (user !== undefined) await handle(user, change.message);
      } else if (["gap", "reset", "stalled", "offline"].includes(change.type)) {
        console.error(change);
      }
    }
  }

  #chatOf(user: string) {
    const chat = this.#db.chats.get(user);
    if (!chat) throw new Error(`${user} is not a customer`);
    return this.#bot.chat(chat);
  }

  async #messageOf(number: number): Promise<Message> {
    const at = this.#db.orders.get(number);
    const message = at && (await this.#bot.chat(at.chat).message(at.id));
    // After a restore of the home, the id may belong to another message.
    if (!message?.mine || message.sentMs !== at?.sentMs)
      throw new Error(`there is no order ${number}`);
    return message;
  }

  #commit(): void {
    const json = JSON.stringify(this.#db, (_, value) =>
      value instanceof Map ? [...value] : value,
    );
    writeFileSync(`${this.#file}.new`, json, { flush: true });
    renameSync(`${this.#file}.new`, this.#file);
  }
}
