import type { SearchOptions, SearchResult } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import * as s from "../core/shape.ts";
import { TIMER_MS_MAX, hasCode, hasKind, mapLimited, onAbort } from "../core/tasks.ts";
import { PATIENCE_MS, silent, slow } from "../net/homes.ts";
import { type Context, pathOf } from "./context.ts";
import type { Homes } from "./homes.ts";
import { messageOf, readStored } from "./messages.ts";
import type { Row } from "./rows.ts";

/** All chats go back together, so that recent hits need no old keys. Each round doubles it. */
const FIRST_SPAN_MS = 90 * 24 * 3_600_000;
/** Keys after which a search stops, to leave most of the account's release budget. */
const KEYS_MAX = 1024;
const STEPS_MAX = 256;
const CHATS_AT_ONCE = 4;
/** The least time in which a home can deliver the messages of its hits. */
const READ_MS_MIN = 10_000;

const coded = s.object({ code: s.text(128) });
const stepShape = s.object({
  hits: s.list(s.object({ id: s.count, stored_ms: s.count }), 100),
  skipped: s.list(coded, 4096),
  next: s.optional(s.matching(/^\d{1,10}:\d{1,20}$/)),
  reached_ms: s.optional(s.count),
  older_ms: s.optional(s.count),
  edits: s.optional(s.count),
  keys_fetched: s.count,
  stopped: s.optional(coded),
});

/** The search of one chat. */
interface Cursor {
  chat: string;
  after: string | undefined;
  /** From the last step. With it, the home reports the messages that were edited since. */
  edits: number | undefined;
  hits: number;
  steps: number;
  /** All that was stored after this time is searched; 0 once the search has ended. */
  reachedMs: number;
}

type Hit = s.Of<typeof stepShape>["hits"][0] & { chat: string };

const newestFirst = (a: Hit, b: Hit) => b.stored_ms - a.stored_ms || b.id - a.id;

/** What the searches at all homes share. */
interface Query {
  words: string;
  limit: number;
  keysMax: number;
  signal: AbortSignal;
  /** The code of the reason by chat. */
  skipped: Map<string, string>;
  old: SearchOptions["old"];
  /** The chats that have messages outside the dates. */
  older: Set<string>;
}

const oldOf = ({ old }: Query, chat: string) => (old?.chats.includes(chat) ? old : undefined);

/** Notes why a chat is not searched. An error that concerns the whole home is thrown. */
function leaveOut({ skipped, signal }: Query, chat: string, error: unknown): undefined {
  const isLate = error === signal.reason && hasCode(error, "home_slow");
  const isWider = hasKind(error, "invalid", "offline", "signed_out") && !isLate;
  if (!(error instanceof QuorateError) || isWider) throw error;
  skipped.set(chat, error.code);
}

/** Runs `work` with a signal that also aborts after `ms`. */
async function within<T>(
  ms: number,
  cx: Context,
  query: Query,
  work: (query: Query) => Promise<T>,
) {
  const stop = new AbortController();
  const unlink = onAbort(query.signal, () => stop.abort(query.signal.reason));
  const timer = setTimeout(() => stop.abort(slow(cx.name)), ms);
  try {
    return await work({ ...query, signal: stop.signal });
  } finally {
    clearTimeout(timer);
    unlink();
    stop.abort();
  }
}

export async function search(
  homes: Homes,
  words: string,
  options: SearchOptions,
): Promise<SearchResult> {
  const {
    chats,
    home,
    old,
    timeoutMs = homes.all.length > 1 ? PATIENCE_MS : TIMER_MS_MAX,
  } = options;
  const limit = s.givenCount(options.limit ?? 50, "limit", 1, 1000);
  s.givenCount(timeoutMs, "timeoutMs", 1, TIMER_MS_MAX);
  const included = options.includeHomes?.map((name) => homes.named(name)) ?? [];
  for (const cx of included) await homes.noteUsed(cx);
  const listed = await homes.rows({ signal: options.signal, home });
  const absent = chats?.filter((id) => !listed.rows.some((row) => row.chat === id));
  // A home that has none of the named chats is not missed.
  const missingHomes = absent?.length === 0 ? [] : listed.missingHomes;
  const reason = missingHomes.length > 0 ? "home_missing" : "not_member";
  const skipped = new Map(absent?.map((id) => [id, reason]));
  // Anybody can add an account to a chat, so requests are searched only if they are named.
  const wanted = listed.rows.filter(
    (row) => row.last > 0 && (chats ? chats.includes(row.chat) : row.mark !== undefined),
  );
  for (const row of wanted) if (row.needsUpdate) skipped.set(row.chat, "update_needed");
  const rows = wanted.filter((row) => !row.needsUpdate);
  const at = (cx: Context, all = rows) => all.filter((row) => row.home === cx.name);
  const [asked, unusedHomes]: [Context[], string[]] = [[], []];
  for (const cx of homes.all.filter((cx) => at(cx).length > 0)) {
    if (chats || home || included.includes(cx) || (await homes.isUsed(cx))) asked.push(cx);
    else if (at(cx).some((row) => row.takedown === undefined)) unusedHomes.push(cx.name);
  }

  // A home that is left out must not go on opening chats.
  const stop = new AbortController();
  const unlink = onAbort(options.signal, () => stop.abort(options.signal?.reason));
  const { signal } = stop;
  const older = new Set<string>();
  const query = { words, limit, keysMax: KEYS_MAX / asked.length, signal, skipped, old, older };
  // Each home has its own time and its own `limit`, so that none can displace another's hits.
  const searchAt = async (cx: Context) => {
    const found = await within(timeoutMs, cx, query, (query) => find(cx, at(cx), query));
    const newest = found.hits.toSorted(newestFirst).slice(0, limit);
    const readMs = Math.max(timeoutMs / 2, READ_MS_MIN);
    const hits = await within(readMs, cx, query, (query) => show(cx, newest, query));
    return { hits, isExhausted: found.isExhausted && found.hits.length <= limit };
  };
  try {
    const { answers, missingHomes: lost } = await homes.ask(asked, searchAt, signal, Infinity);
    missingHomes.push(...lost);
    const hits = answers.flatMap(({ value }) => value.hits).sort(newestFirst);
    const isExhausted =
      answers.every(({ value }) => value.isExhausted) &&
      (!!chats || !homes.all.some((cx) => cx.inbox.hasMore && at(cx, listed.rows).length > 0));
    return {
      hits: hits.flatMap(({ shown }) => shown ?? []),
      complete:
        isExhausted && older.size + skipped.size + missingHomes.length + unusedHomes.length === 0,
      older: [...older],
      skipped: [...skipped].map(([chat, code]) => ({ chat, code })),
      missingHomes,
      unusedHomes,
    };
  } finally {
    unlink();
    stop.abort();
  }
}

/** Searches the chats of one home. */
async function find(cx: Context, rows: Row[], query: Query) {
  const { words, limit, keysMax, signal, skipped } = query;
  const hits: Hit[] = [];
  let keys = 0;

  const advance = async (cursor: Cursor, horizon_ms: number | undefined) => {
    const { chat } = cursor;
    while (cursor.reachedMs > (horizon_ms ?? 0) && cursor.hits < limit && keys < keysMax) {
      signal.throwIfAborted();
      const { after, edits } = cursor;
      const access = { act: "search", chats: [chat], old: oldOf(query, chat) } as const;
      const json = { words, horizon_ms, after, edits, limit: Math.min(100, limit - cursor.hits) };
      const step = await cx.home.call(
        { path: pathOf(chat, "/search"), json, access, signal },
        stepShape,
      );
      hits.push(...step.hits.map((hit) => ({ ...hit, chat })));
      if (step.older_ms !== undefined) query.older.add(chat);
      keys += step.keys_fetched;
      cursor.hits += step.hits.length;
      cursor.after = step.next;
      cursor.edits = step.edits;
      cursor.reachedMs = step.next ? Math.max(1, step.reached_ms ?? Infinity) : 0;
      const end =
        step.stopped?.code ?? (++cursor.steps >= STEPS_MAX ? "too_many_steps" : undefined);
      // Another search ends the gap that an edit has left, so every other reason comes first.
      const codes = [end, ...step.skipped.map(({ code }) => code), skipped.get(chat)];
      const gap = codes.find((code) => code && code !== "revision_mismatch") ?? codes.find(Boolean);
      if (gap) skipped.set(chat, gap);
      if (end) cursor.reachedMs = 0;
      if (step.next === after) return;
    }
  };

  const cursors = rows.map(({ chat, last_ms }): Cursor => ({
    chat,
    after: undefined,
    edits: undefined,
    hits: 0,
    steps: 0,
    reachedMs: last_ms + 1,
  }));
  for (let spanMs = FIRST_SPAN_MS, horizon = Infinity; horizon > 0 && keys < keysMax; spanMs *= 2) {
    horizon = Math.max(0, cx.clock.now() - spanMs);
    await mapLimited(cursors, CHATS_AT_ONCE, (cursor) =>
      advance(cursor, horizon || undefined).catch((error: unknown) => {
        leaveOut(query, cursor.chat, error);
        cursor.reachedMs = 0;
      }),
    );
    if (hits.filter((hit) => hit.stored_ms >= horizon).length >= limit) break;
  }
  const isMute = signal.aborted && cursors.every((cursor) => cursor.steps === 0);
  if (isMute && !(await cx.nodes.answers())) throw silent(cx.name);
  return { hits, isExhausted: cursors.every((cursor) => cursor.reachedMs === 0) };
}

/** Reads the message of each hit. */
async function show(cx: Context, hits: Hit[], query: Query) {
  // Only a search needs these rules, so a bundler may load them later.
  const { excerpt, searchedText } = await import("../core/words.ts");
  return mapLimited(hits, 2 * CHATS_AT_ONCE, async (hit) => {
    const { chat, id } = hit;
    const options = { old: oldOf(query, chat), signal: query.signal };
    const stored = await readStored(cx, chat, id, options).catch((error) =>
      leaveOut(query, chat, error),
    );
    if (!stored) return { ...hit, shown: undefined };
    const message = messageOf(cx, chat, stored);
    const text = searchedText(stored.content);
    return { ...hit, shown: { message, excerpt: excerpt(text, query.words) } };
  });
}
