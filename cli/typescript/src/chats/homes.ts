// The account at all homes: one inbox, and the way from a chat's id to its home.

import type { MissingHome } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { updateNeeded } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import { abortable, hasCode, hasKind, remember } from "../core/tasks.ts";
import { acksShape, requireKnown } from "../core/trust.ts";
import { NO_CHAT } from "../net/home.ts";
import { askAll, ownFirst } from "../net/homes.ts";
import { type Context, pathOf } from "./context.ts";
import { genesisText, readGenesis } from "./genesis.ts";
import { latestFirst } from "./rows.ts";

const LOCATED_MAX = 16_384;

const genesisShape = s.object({ genesis: genesisText, acks: s.optional(acksShape) });

const usedName = (cx: Context) => `${cx.account}/used/${cx.name}`;

/** The error of a call that cannot do without these homes. */
export function lacking(missing: readonly MissingHome[], what: string, nextStep: string) {
  const names = missing.map(({ home }) => home).join(", ");
  return new QuorateError(
    "offline",
    "home_missing",
    `${what} home ${names}, which does not answer`,
    {
      nextStep,
      home: missing[0]?.home,
      cause: missing[0]?.error,
    },
  );
}

export class Homes {
  /** The account's own home comes first. */
  readonly all: readonly [Context, ...Context[]];
  readonly ownName: string;
  /** A chat never changes its home. */
  readonly #located = new Map<string, Context>();

  constructor(all: readonly Context[], own: string) {
    this.all = ownFirst(all, own) as [Context, ...Context[]];
    this.ownName = own;
  }

  /** Throws if the trust file lacks the account's home, so that no data goes to another region. */
  get own(): Context {
    return this.named(this.ownName);
  }

  named(name: string): Context {
    const found = this.all.find((cx) => cx.name === name);
    if (found) return found;
    const nextStep = "check the name; if the home is new, get the deployment's present trust file";
    throw new QuorateError("invalid", "unknown_home", `the trust file has no home ${name}`, {
      nextStep,
    });
  }

  /** Asks these homes, and does not wait for one whose inbox is known not to arrive. */
  ask<T>(
    homes: readonly Context[],
    ask: (cx: Context) => Promise<T>,
    signal?: AbortSignal,
    patienceMs?: number,
  ) {
    const outage = (cx: Context, until: AbortSignal) => cx.inbox.nextOutage(until);
    return askAll(homes, ask, { signal, patienceMs, outage });
  }

  /** Returns the chats of the homes that answer, the latest first. */
  async rows(options: { signal?: AbortSignal | undefined; home?: string | undefined } = {}) {
    const { signal, home } = options;
    const asked = home === undefined ? this.all : [this.named(home)];
    const { answers, missingHomes } = await this.ask(
      asked,
      (cx) => cx.inbox.current(signal),
      signal,
    );
    return { rows: latestFirst(answers.flatMap(({ value }) => [...value.values()])), missingHomes };
  }

  /**
   * Whether the user has chosen to deal with this home, on this device.
   *
   * Nothing that a home says can show that: it can make a real group, and forge the read mark.
   */
  async isUsed(cx: Context): Promise<boolean> {
    return cx.isOwn || !!(await cx.store.get(usedName(cx)));
  }

  /** Notes a deliberate act of the user at this home. A failure only narrows later searches. */
  async noteUsed(cx: Context): Promise<void> {
    const note = async () => (await this.isUsed(cx)) || cx.store.set(usedName(cx), true);
    await note().catch(() => {});
  }

  /** Notes the home of a chat that this device has created or verified. */
  note(chat: string, cx: Context): Context {
    return remember(this.#located, chat, cx, LOCATED_MAX);
  }

  /** Returns a chat's home. No request to any other home has a grant for that chat. */
  async of(chat: string, signal?: AbortSignal): Promise<Context> {
    const known = this.#located.get(chat);
    if (known) return known;
    if (this.all.length === 1) return this.#checkAtOnlyHome(chat, signal);
    const listing = () => this.all.find((cx) => cx.inbox.rows.has(chat));
    if (!listing()) {
      const listed = this.all.map(async (cx) => {
        if (!(await cx.inbox.current(signal)).has(chat)) throw new Error("not listed");
      });
      await Promise.race([Promise.any(listed).catch(() => {}), this.rows({ signal })]);
    }
    const cx = listing();
    const genesis = cx?.inbox.rows.get(chat)?.genesis;
    if (cx && genesis) return this.accept(cx, chat, genesis, signal);
    return this.#find(chat, signal);
  }

  /** Like `of`, but needs the chat's genesis. Otherwise a home could hide what that requires. */
  async forWriting(chat: string, signal?: AbortSignal): Promise<Context> {
    const cx = await this.of(chat, signal);
    return this.#located.has(chat) ? cx : this.confirm(cx, chat, undefined, signal);
  }

  /** The caller's own request explains any other failure better. */
  async #checkAtOnlyHome(chat: string, signal: AbortSignal | undefined): Promise<Context> {
    const [cx] = this.all;
    const genesis = cx.inbox.rows.get(chat)?.genesis;
    if (genesis) return this.accept(cx, chat, genesis, signal);
    return this.confirm(cx, chat, undefined, signal).catch((error: unknown) => {
      if (hasCode(error, "update_needed") || hasKind(error, "offline", "signed_out")) throw error;
      return cx;
    });
  }

  /** Checks that `cx` is a chat's home. `invite` is the public key of an invitation. */
  async confirm(cx: Context, chat: string, invite?: string, signal?: AbortSignal) {
    const call = { path: pathOf(chat, "/head"), query: { invite }, access: NO_CHAT, signal };
    return this.accept(cx, chat, (await cx.home.call(call, genesisShape)).genesis, signal);
  }

  /** Finds a chat that no inbox has, such as a public one. */
  async #find(chat: string, signal: AbortSignal | undefined): Promise<Context> {
    const asked = new Map(this.all.map((cx) => [cx, this.confirm(cx, chat, undefined, signal)]));
    const denial = async (cx: Context) =>
      asked.get(cx)!.catch((error: unknown) => {
        if (!hasKind(error, "not_found")) throw error;
      });
    const found = Promise.any(asked.values()).catch(() => new Promise<never>(() => {}));
    const end = await abortable(Promise.race([found, this.ask(this.all, denial, signal)]), signal);
    const cx = this.#located.get(chat);
    if (cx) return cx;
    const missing = "missingHomes" in end ? end.missingHomes : [];
    const later = missing.find(({ error }) => hasCode(error, "update_needed"));
    if (later) throw later.error;
    if (missing.length > 0) throw lacking(missing, "the chat may be at", "try again later");
    throw new QuorateError("not_found", "not_found", "no home has this chat for this account");
  }

  /** Checks a genesis that `cx` has sent, and notes that home for the chat. */
  async accept(cx: Context, chat: string, genesis: string, signal: AbortSignal | undefined) {
    const name = `${cx.account}/dialogue/${chat}`;
    const { kind, needsUpdate } = readGenesis(cx, chat, genesis);
    if (needsUpdate) throw updateNeeded("this chat");
    // Otherwise any home could invent a dialogue with anybody, and get what the user writes there.
    const needsProof = kind === "dialogue" && !cx.isOwn;
    if (needsProof && !(await cx.store.get(name))) {
      const [path, query] = [pathOf(chat, "/head"), { signed: "true" }];
      const { acks = [] } = await cx.home.call(
        { path, query, access: NO_CHAT, signal },
        genesisShape,
      );
      await requireKnown(cx.trust, chat, acks, cx.name);
      await cx.store.set(name, true).catch(() => {});
    }
    return this.note(chat, cx);
  }
}
