// Signs deletion statements, and follows the custodians' attestations.

import type {
  Deletion,
  DeletionLevel,
  DeletionScope,
  DeletionWaitOptions,
  KeyOptions,
} from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { hex, random } from "../core/bytes.ts";
import { claimOf } from "../core/dates.ts";
import {
  type Proof,
  type SignedDeletion,
  type Verdict,
  endsEpochs,
  judgeProof,
  proofShape,
  reportShape,
} from "../core/proof.ts";
import * as s from "../core/shape.ts";
import { CANCELLATION, DELETION, type Statement, statementHash } from "../core/statement.ts";
import { backoffMs, hasCode, hasKind, ignoring, sleep } from "../core/tasks.ts";
import { describeCompany } from "../core/trust.ts";
import { type Context, pathOf, read, write } from "./context.ts";

/** How long a statement is signed again because its plan changed before it arrived. */
const RACE_MS_MAX = 30_000;
/** Each statement hides up to 512 messages. A hostile home could list more without end. */
const HIDINGS_MAX = 4096;
const POLL_MS = 250;
const POLL_MS_MAX = 5_000;
const WAIT_MS_DEFAULT = 120_000;
const LEVELS: DeletionLevel[] = ["cancelled", "pending", "hidden", "unreadable", "purged"];

export interface Target {
  /** For a member who is not an admin, `anyone` becomes `own`. */
  what: "own" | "anyone" | "me" | "former" | "clear" | "chat" | "rekey";
  messages: number[];
  objects: string[];
  hide_only?: boolean;
  /** The messages' files stay. The plan and the request have it, but the statement does not. */
  keep_files?: true | undefined;
}

const pairShape: s.Shape<[number, number]> = (value, path) => {
  const [first, second] = s.list(s.anything, 2)(value, path);
  return [s.count(first, path), s.count(second, path)];
};
const planShape = s.object({
  epochs: s.list(pairShape),
  restores: s.optional(s.list(pairShape, 16)),
  needs_ms: s.optional(s.list(s.count)),
  messages: s.optional(s.list(s.count, 512)),
  objects: s.optional(s.list(s.hexOf(16), 32)),
  next: s.optional(s.record),
  is_admin: s.flag,
  pending: s.flag,
});
const NO_KEYS = { epochs: [], needs_ms: [], is_admin: false, pending: false };
const NO_CONTENT = { messages: [], objects: [] };

export function readPlan(cx: Context, chat: string, json: object, { old, signal }: KeyOptions) {
  const call = { path: pathOf(chat, "/deletions/plan"), json, access: write(chat, old), signal };
  return cx.home.call(call, planShape);
}

/** Fails with `grant_date` if a plan needs a key outside the caller's dates. */
function requireOpen([dateMs]: number[] = []): void {
  if (dateMs === undefined) return;
  throw new QuorateError("forbidden", "grant_date", "this needs a key that is over 30 days old", {
    nextStep: "show `dateMs` to the user; if they agree, include it in `old`",
    dateMs,
  });
}

/** Signs and submits a deletion of exactly `target`. Custodians limit its epochs to its dates. */
export async function withDeletion<T>(
  cx: Context,
  chat: string,
  target: Target,
  options: KeyOptions,
  submit: (statement: Statement) => Promise<T>,
): Promise<T> {
  const deadline = Date.now() + RACE_MS_MAX;
  for (let races = 0; ; races++) {
    const plan = await readPlan(cx, chat, target, options);
    const { epochs, needs_ms, is_admin, pending } = target.hide_only ? NO_KEYS : plan;
    // A retry does the open epochs first.
    if (target.what !== "rekey" || epochs.length === 0) requireOpen(needs_ms);
    const what = target.what === "anyone" && !is_admin ? "own" : target.what;
    const signed = {
      deployment: cx.trust.deployment,
      home: cx.name,
      chat,
      account: cx.account,
      device: cx.device,
      what,
      messages: target.messages,
      restores: plan.restores,
      objects: target.objects,
      epochs,
      old: claimOf(options.old),
      pending: pending && (what === "anyone" || endsEpochs({ what })),
      retry: false,
      at_ms: cx.clock.deletionMs(),
      nonce: hex(random(16)),
    };
    try {
      return await submit(await cx.sign(DELETION, signed));
    } catch (error) {
      if (Date.now() > deadline || !hasCode(error, "statement_epochs", "statement_pending"))
        throw error;
    }
    await sleep(backoffMs(races - 2, 1_000), options.signal);
  }
}

export async function deleteTarget(
  cx: Context,
  chat: string,
  target: Target,
  options: DeletionWaitOptions & KeyOptions = {},
): Promise<Deletion> {
  const { old, signal, wait = "hidden" } = options;
  const { tracker, report } = await withDeletion(cx, chat, target, options, async (statement) => {
    const now = wait !== "hidden" || target.what === "rekey";
    const json = { statement, now, keep_files: target.keep_files };
    const call = { path: pathOf(chat, "/deletions"), json, access: write(chat, old), signal };
    // Proofs are checked against this device's own statement, never against the home's copy.
    const tracker = new Tracker(cx, statement.payload);
    return { tracker, report: await cx.home.call(call, reportShape) };
  });
  cx.inbox.expect(chat);
  return tracker.follow(options, report);
}

/** The home lists the ids, because an account that has left cannot read. `own` hides no others. */
export async function hideOwn(cx: Context, chat: string): Promise<void> {
  const own = { what: "own", hide_only: true } as const;
  let part: object | undefined = { ...own, range: [1, Number.MAX_SAFE_INTEGER] };
  for (let hidings = 0; hidings < HIDINGS_MAX; hidings++) {
    const { messages = [], objects = [], next } = await readPlan(cx, chat, part, {});
    if (messages.length + objects.length > 0)
      await deleteTarget(cx, chat, { ...own, messages, objects });
    if (!(part = next)) return;
  }
  throw s.malformed("the account's messages do not end");
}

export const clear = (cx: Context, chat: string, options: DeletionWaitOptions) =>
  deleteTarget(cx, chat, { what: "clear", ...NO_CONTENT }, options).catch(ignoring("not_found"));

export const deleteChat = (cx: Context, chat: string, options: DeletionWaitOptions) =>
  deleteTarget(cx, chat, { what: "chat", ...NO_CONTENT }, options);

export async function retryDeletions(cx: Context, chat: string, options: KeyOptions) {
  const target: Target = { what: "rekey", ...NO_CONTENT };
  if (!(await deleteTarget(cx, chat, target, options).catch(ignoring("not_found")))) return false;
  const rest = await readPlan(cx, chat, target, options).catch(ignoring("not_found"));
  requireOpen(rest?.needs_ms);
  return true;
}

export async function keepsRemoved(cx: Context, chat: string): Promise<boolean> {
  const call = { path: pathOf(chat), access: read(chat) };
  return (await cx.home.call(call, s.object({ keeps_removed: s.flag }))).keeps_removed;
}

export async function setKeepsRemoved(cx: Context, chat: string, isOn: boolean): Promise<void> {
  const [path, json] = [pathOf(chat, "/removed"), { keeps_removed: isOn }];
  await cx.home.call({ method: "PUT", path, json, access: write(chat) }, s.anything);
  cx.inbox.expect(chat, (row) => !!row?.keeps_removed === isOn);
}

const scopeOf = (what: string | undefined): DeletionScope =>
  what === "clear" || what === "chat" ? what : "messages";

/** Follows the deletion whose statement this device has signed. */
export class Tracker {
  readonly #cx: Context;
  readonly #payload: string;
  readonly #id: string;
  readonly #signed: SignedDeletion;

  constructor(cx: Context, payload: string) {
    this.#cx = cx;
    this.#payload = payload;
    this.#id = statementHash(payload);
    this.#signed = JSON.parse(payload);
  }

  async follow(options: DeletionWaitOptions, report?: Proof["deletion"]): Promise<Deletion> {
    const { wait = "hidden", timeoutMs = WAIT_MS_DEFAULT, onProgress, signal } = options;
    const began = Date.now();
    let now = await (report
      ? this.#judge({ deletion: report, attestations: [] })
      : this.#fetch(signal));
    for (let shown = ""; ;) {
      const state = JSON.stringify([now.level, now.custodians, now.waitsFor]);
      if (state !== shown) onProgress?.(now);
      shown = state;
      const rank = LEVELS.indexOf(now.level);
      const hasReaders = now.keptByOthers || now.adminsUntilMs || rank < LEVELS.indexOf("hidden");
      const onlyHides = this.#signed.epochs.length === 0 && this.#signed.what !== "chat";
      if (hasReaders || onlyHides || rank >= LEVELS.indexOf(wait)) return now;
      const waitedMs = Date.now() - began;
      if (waitedMs >= timeoutMs) {
        const reasons = now.waitsFor.join("; ") || "valid signatures of enough custodians";
        throw new QuorateError(
          "unverified",
          "deletion_timeout",
          `the content is ${now.level}, and waits for ${reasons}`,
          {
            nextStep: "the deletion continues; call refresh on the value that onProgress got",
          },
        );
      }
      await sleep(Math.min(POLL_MS + waitedMs / 20, POLL_MS_MAX), signal);
      now = await this.#fetch(signal).catch((error: unknown) => {
        if (hasKind(error, "offline", "quorum")) return now;
        throw error;
      });
    }
  }

  async #fetch(signal: AbortSignal | undefined): Promise<Deletion> {
    const { chat } = this.#signed;
    const path = pathOf(chat, `/deletions/${this.#id}/proof`);
    const proof = await this.#cx.home.call({ path, access: read(chat), signal }, s.anything);
    return this.#judge(proofShape(proof, "proof"), JSON.stringify(proof));
  }

  async #judge(proof: Proof, json?: string): Promise<Deletion> {
    const { trust } = this.#cx;
    const report = proof.deletion;
    const verdict = await judgeProof(trust, this.#signed, proof);
    // What the home says can only lower the level, so it needs no signature.
    let level: DeletionLevel = verdict.level;
    if (report.kept_by_others || report.admins_until_ms !== undefined) level = "hidden";
    if (report.pending_until_ms !== undefined) level = "pending";
    if (report.cancelled_ms !== undefined) level = "cancelled";
    const names =
      verdict.holders.size > 0 ? [...verdict.holders.keys()] : trust.policy.canonical.custodians;
    return {
      id: this.#id,
      chat: this.#signed.chat,
      scope: scopeOf(this.#signed.what),
      level,
      custodians: names.map((name) => this.#custodian(name, verdict)),
      waitsFor: report.waits_for,
      keptByOthers: report.kept_by_others,
      adminsUntilMs: report.admins_until_ms,
      pendingUntilMs: report.pending_until_ms,
      clearedBeforeMs: level === verdict.level ? verdict.clearedBeforeMs : undefined,
      statement: this.#payload,
      proof: json,
      refresh: (options = {}) => this.follow(options),
    };
  }

  #custodian(name: string, verdict: Verdict): Deletion["custodians"][number] {
    const known = this.#cx.trust.custodians.find((each) => each.name === name);
    const attestations = verdict.holders.get(name);
    const latest = attestations?.toSorted((a, b) => a.time_ms - b.time_ms).at(-1);
    return {
      ...(known ? describeCompany(known) : { name, jurisdiction: "", legalEntity: "" }),
      state: !attestations
        ? "waiting"
        : attestations.every((a) => a.purged)
          ? "purged"
          : "destroyed",
      signedMs: latest?.time_ms,
      signature: latest?.signature,
    };
  }
}

const pendingShape = s.object({
  deletions: s.list(
    s.object({
      id: s.id,
      account: s.id,
      target: s.object({ what: s.text(32) }),
      signed_ms: s.count,
      until_ms: s.optional(s.count),
    }),
  ),
  next: s.optional(s.id),
});
/** A chat has at most 1,024 pending deletions, but the list also has a year of cancelled ones. */
const PENDING_PAGES_MAX = 64;

export async function pendingDeletions(cx: Context, chat: string) {
  const all = [];
  for (let pages = 0, after: string | undefined; pages < PENDING_PAGES_MAX; pages++) {
    const call = {
      path: pathOf(chat, "/pending-deletions"),
      query: { after, limit: 256 },
      access: read(chat),
    };
    const page: s.Of<typeof pendingShape> = await cx.home.call(call, pendingShape);
    for (const { id, account, target, signed_ms, until_ms } of page.deletions) {
      if (until_ms !== undefined)
        all.push({
          id,
          account,
          scope: scopeOf(target.what),
          signedMs: signed_ms,
          untilMs: until_ms,
        });
    }
    if (!(after = page.next)) return all;
  }
  throw s.malformed("the pending deletions do not end");
}

export async function cancelDeletion(cx: Context, chat: string, id: string): Promise<void> {
  const signedMs = (await pendingDeletions(cx, chat)).find((each) => each.id === id)?.signedMs ?? 0;
  const statement = await cx.sign(CANCELLATION, {
    deployment: cx.trust.deployment,
    home: cx.name,
    chat,
    account: cx.account,
    device: cx.device,
    cancels: s.givenId(id, "a deletion"),
    at_ms: Math.max(cx.clock.now(), signedMs + 1),
  });
  const path = pathOf(chat, `/deletions/${id}/cancel`);
  await cx.home.call({ path, json: { statement }, access: write(chat) }, s.anything);
  cx.inbox.expect(chat);
}
