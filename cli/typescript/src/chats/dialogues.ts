// Chooses one dialogue with a person, as `names/dialogues.rs` does in Rust.
//
// Two people who begin their dialogue at once create two, possibly at different homes. Of those
// without a title, both use the one whose genesis has the earliest date, and among equals the lowest
// id. A genesis never changes, so all clients agree without a message.

import * as s from "../core/shape.ts";
import { hasKind } from "../core/tasks.ts";
import { clean } from "../core/text.ts";
import { askAll } from "../net/homes.ts";
import type { Context } from "./context.ts";
import { pendingDeletions } from "./deletions.ts";
import { type Homes, lacking } from "./homes.ts";
import { createChat } from "./members.ts";
import { readStored, setMark } from "./messages.ts";
import { type Row, latestFirst } from "./rows.ts";

/** More dialogues with one partner at one home are not checked. */
const CANDIDATES_MAX = 16;

function createdMs({ genesis }: Row): number {
  const claimed: unknown = JSON.parse(genesis).genesis.created_ms;
  return s.isCount(claimed) ? claimed : Number.MAX_SAFE_INTEGER;
}

const earliestFirst = (rows: Row[]): Row[] =>
  rows.toSorted((a, b) => createdMs(a) - createdMs(b) || (a.chat < b.chat ? -1 : 1));

/** Returns a home's real dialogues with `partner` that are not being deleted. */
async function usableAt(homes: Homes, cx: Context, partner: string): Promise<Row[]> {
  const rows = [...(await cx.inbox.current()).values()];
  const open = earliestFirst(rows.filter((row) => row.partner === partner && !row.partner_left));
  const found: Row[] = [];
  for (const row of open.slice(0, CANDIDATES_MAX)) {
    try {
      await homes.of(row.chat);
      const pending = await pendingDeletions(cx, row.chat);
      if (!pending.some(({ scope }) => scope === "chat")) found.push(row);
    } catch (error) {
      if (!hasKind(error, "unverified", "not_found")) throw error;
    }
  }
  return found;
}

const rowsOf = ({ answers }: { answers: { value: Row[] }[] }): Row[] =>
  answers.flatMap(({ value }) => value);

/** Returns the usable dialogues with `partner` at the homes that answer. */
const usable = async (homes: Homes, partner: string): Promise<Row[]> =>
  rowsOf(await homes.ask(homes.all, (cx) => usableAt(homes, cx, partner)));

/**
 * Returns the ids of the untitled dialogues among `rows`, the common one first.
 *
 * If the user has accepted one, it accepts the others, so that no message stays in a request.
 */
async function settle(homes: Homes, rows: Row[]): Promise<string[]> {
  const untitled: Row[] = [];
  for (const row of earliestFirst(rows)) {
    const profile = await readStored(homes.named(row.home), row.chat, 0);
    const name = profile?.content.name;
    if (profile && !(typeof name === "string" && clean(name))) untitled.push(row);
  }
  const requests = untitled.filter(({ mark }) => mark === undefined);
  if (requests.length < untitled.length)
    for (const { home, chat } of requests) await setMark(homes.named(home), chat, 0);
  return untitled.map(({ chat }) => chat);
}

/** An only dialogue needs no key for its title. If all have a title, the latest counts. */
const choose = async (homes: Homes, rows: Row[]): Promise<string | undefined> =>
  (rows.length > 1 ? (await settle(homes, rows))[0] : undefined) ?? latestFirst(rows)[0]?.chat;

/** Returns the dialogue that both people use in place of this one, if that is another. */
export async function continuedIn(
  homes: Homes,
  { chat, partner }: Row,
): Promise<string | undefined> {
  const rows = partner ? await usable(homes, partner) : [];
  const [common, ...others] = rows.length > 1 ? await settle(homes, rows) : [];
  return others.includes(chat) ? common : undefined;
}

/** Returns the id of the dialogue with `partner`. If no home has one, `home` gets it. */
export async function findDialogue(
  homes: Homes,
  partner: string,
  home: string,
  evenIfMissing = false,
): Promise<string> {
  const looks = new Map(homes.all.map((cx) => [cx, usableAt(homes, cx, partner)]));
  // A home that was down is waited for only if no other has the dialogue.
  const all = askAll(homes.all, (cx) => looks.get(cx)!);
  all.catch(() => {});
  const known =
    (await choose(homes, rowsOf(await homes.ask(homes.all, (cx) => looks.get(cx)!)))) ??
    (await choose(homes, rowsOf(await all)));
  if (known) return known;
  const { missingHomes } = await all;
  const cx = homes.named(home);
  const outage = missingHomes.find((missing) => missing.home === home);
  if (outage) throw outage.error;
  if (missingHomes.length > 0 && !evenIfMissing) {
    const nextStep = "try again later, or pass `evenIfMissing` and risk a second dialogue";
    throw lacking(missingHomes, "the dialogue may be at", nextStep);
  }
  const chat = await createChat(cx, { dialogue: { with: partner } }, {});
  await homes.noteUsed(homes.note(chat, cx));
  if (missingHomes.length > 0) return chat;
  // The partner may have begun one meanwhile. If this look fails, the next call settles that.
  const settled = usable(homes, partner).then((rows) => choose(homes, rows));
  return (await settled.catch(() => undefined)) ?? chat;
}
