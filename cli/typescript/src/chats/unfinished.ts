// Finishes deletions that have no mandate of their own, without asking the user.
//
// A `rekey` statement opens keys to the home while the device is offline. So this device signs one
// only for a deletion that it has signed itself, or that custodians confirm, and once for each.

import { codec, unhex } from "../core/bytes.ts";
import { CLOCK_AHEAD_MS_MAX, PENDING_MS } from "../core/proof.ts";
import * as s from "../core/shape.ts";
import { DELETION, signedBytes, statementHash, statementShape, verify } from "../core/statement.ts";
import { ignoring, remember } from "../core/tasks.ts";
import { isBlocking, signedByPresentKeys } from "../core/trust.ts";
import { type Context, pathOf, read } from "./context.ts";
import { type Target, deleteTarget, readPlan } from "./deletions.ts";
import { editsOf } from "./rows.ts";

/** How long after its date a deletion counts. */
const LIFE_MS = 60 * 24 * 3_600_000;
const LISTED_MAX = 8;
const REMEMBERED_MAX = 4096;
/** Attempts that one home's rows can cause in an hour. A hostile one could change them without end. */
const ATTEMPTS_PER_HOUR_MAX = 256;
const HOUR_MS = 3_600_000;
const REKEY: Target = { what: "rekey", messages: [], objects: [] };

const confirmationShape = s.object({
  custodian: s.name,
  chat: s.id,
  deletion: s.id,
  signature: s.hexOf(64),
});
const unfinishedShape = s.object({
  statement: statementShape,
  confirmations: s.list(confirmationShape, 64),
});
const listShape = s.object({ deletions: s.list(unfinishedShape, LISTED_MAX) });
/** It leaves out `rekey`, or each one would justify the next. */
const causeShape = s.object({
  deployment: s.hexOf(16),
  home: s.name,
  chat: s.id,
  what: s.oneOf("own", "anyone", "me", "former", "clear", "chat"),
  pending: s.flag,
  at_ms: s.count,
});

type Confirmation = s.Of<typeof confirmationShape>;
type Dated = [atMs: number, id: string];

/** The deletions that this device has finished at one home. */
interface Finished {
  /** The date of the newest one that was dropped. Every deletion up to it counts as finished. */
  droppedMs: number;
  /** Oldest first. */
  deletions: Dated[];
}

export const confirmationBytes = (deployment: string, c: Omit<Confirmation, "signature">) =>
  codec.signed(
    "quorate/deletion-confirmation/1",
    codec.id(deployment),
    codec.text(c.custodian),
    codec.id(c.chat),
    unhex(c.deletion),
  );

function readCause(payload: string) {
  try {
    return s.parse(payload, causeShape, "deletion");
  } catch {
    return undefined;
  }
}

/** Returns the date and id of a deletion that justifies a `rekey`. */
async function verified(
  cx: Context,
  chat: string,
  { statement: { payload, signatures }, confirmations }: s.Of<typeof unfinishedShape>,
): Promise<Dated | undefined> {
  const { trust, key } = cx;
  const cause = readCause(payload);
  if (cause?.chat !== chat || cause.home !== cx.name || cause.deployment !== trust.deployment)
    return undefined;
  // A home can set the corrected clock back, so this uses the device's.
  const ageMs = Date.now() - cause.at_ms;
  if (ageMs >= LIFE_MS || ageMs + CLOCK_AHEAD_MS_MAX < (cause.pending ? PENDING_MS : 0))
    return undefined;
  const id = statementHash(payload);
  const own = signatures.find((each) => each.key === key.publicKey);
  const bytes = signedBytes(DELETION, trust.deployment, payload);
  if (own && (await verify(key.publicKey, bytes, own.signature))) return [cause.at_ms, id];
  const about = confirmations.filter((c) => c.chat === chat && c.deletion === id);
  const bytesOf = (c: Confirmation) => confirmationBytes(trust.deployment, c);
  const signers = (await signedByPresentKeys(trust, about, bytesOf)).map((c) => c.custodian);
  return signers.length > 0 && isBlocking(trust, signers) ? [cause.at_ms, id] : undefined;
}

const storeName = (cx: Context) => `${cx.account}/finished-deletions/${cx.name}`;

/** Returns what is remembered, and those of `causes` that are not. */
async function recall(cx: Context, causes: Dated[]) {
  const stored = (await cx.store.get(storeName(cx))) as Finished | undefined;
  const { droppedMs, deletions } = stored ?? { droppedMs: 0, deletions: [] };
  const known = new Set(deletions.map(([, id]) => id));
  const fresh = causes.filter(([atMs, id]) => atMs > droppedMs && !known.has(id));
  return { droppedMs, deletions, fresh };
}

/** Stores the deletions, and returns whether one was new. Of several tabs, only one finds it new. */
const note = (cx: Context, causes: Dated[]) =>
  cx.store.lock(storeName(cx), async () => {
    const { droppedMs, deletions, fresh } = await recall(cx, causes);
    if (fresh.length === 0) return false;
    const all = [...deletions, ...fresh].sort(([a], [b]) => a - b);
    const over = all.filter(([atMs]) => atMs + LIFE_MS <= Date.now()).length;
    const [lastMs = 0] = all.splice(0, Math.max(over, all.length - REMEMBERED_MAX)).at(-1) ?? [];
    const finished: Finished = { droppedMs: Math.max(droppedMs, lastMs), deletions: all };
    await cx.store.set(storeName(cx), finished);
    return true;
  });

/**
 * Signs a `rekey` for the last 30 days, if a member's deletion waits for one.
 *
 * Returns whether the home has recorded it. A deletion is used up even if the submission fails,
 * because a hostile home could keep the statement and report a failure.
 */
export async function finishDeletions(cx: Context, chat: string): Promise<boolean> {
  const call = { path: pathOf(chat, "/unfinished-deletions"), access: read(chat) };
  const causes: Dated[] = [];
  for (const listed of (await cx.home.call(call, listShape)).deletions) {
    const cause = await verified(cx, chat, listed);
    if (cause) causes.push(cause);
  }
  if ((await recall(cx, causes)).fresh.length === 0) return false;
  // If there is nothing to sign, the deletions must not be used up.
  const plan = await readPlan(cx, chat, REKEY, {}).catch(ignoring("not_found"));
  if (!plan?.epochs.length || !(await note(cx, causes))) return false;
  return (await deleteTarget(cx, chat, REKEY).catch(ignoring("not_found"))) !== undefined;
}

/**
 * Like {@link finishDeletions}, but never fails: the chat's row then still shows the deletion.
 *
 * It waits for an earlier attempt, which may have used the deletion up and not yet submitted it.
 */
export async function finishQuietly(cx: Context, chat: string): Promise<void> {
  const attempt = async () => !cx.closed.aborted && finishDeletions(cx, chat);
  await cx.finishing.run(chat, attempt).catch(() => {});
}

/**
 * Finishes the deletions that the rows of accepted chats show, one chat at a time.
 *
 * A row that stays is tried again only after another deletion or edit in its chat. A bot's row shows
 * none, and custodians would refuse its statement.
 */
export function keepFinishing(cx: Context): void {
  /** How many edits and deletions each chat had at its last attempt. */
  const tried = new Map<string, number>();
  let hour = { beganMs: 0, attempts: 0 };
  let queue = Promise.resolve();
  cx.inbox.observe((event) => {
    if (event.type !== "row") return;
    const { chat } = event;
    const row = cx.inbox.rows.get(chat);
    if (!row?.unfinished_deletion) return void tried.delete(chat);
    const edits = editsOf(row.position);
    // Anybody can add an account to a chat, and must not make its devices sign there.
    if (row.mark === undefined || row.needsUpdate || tried.get(chat) === edits) return;
    if (Date.now() - hour.beganMs >= HOUR_MS) hour = { beganMs: Date.now(), attempts: 0 };
    if (hour.attempts++ >= ATTEMPTS_PER_HOUR_MAX) return;
    remember(tried, chat, edits, REMEMBERED_MAX);
    queue = queue.then(() => finishQuietly(cx, chat));
  });
}
