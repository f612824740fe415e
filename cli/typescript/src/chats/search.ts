import type { SearchOptions, SearchResult } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import * as s from "../core/shape.ts";
import { hasKind, mapLimited } from "../core/tasks.ts";
import { excerpt } from "../core/text.ts";
import { type Context, pathOf, presentEpoch } from "./context.ts";
import { messageOf, readStored } from "./messages.ts";
import { latestFirst } from "./rows.ts";

/** All chats go back together, so that recent hits need no old keys. Each round doubles it. */
const FIRST_SPAN_MS = 90 * 24 * 3_600_000;
/** Keys after which a search stops, to leave most of the account's search budget. */
const KEYS_MAX = 1024;
const STEPS_MAX = 256;
const CHATS_AT_ONCE = 4;

const coded = s.object({ code: s.text(128) });
const stepShape = s.object({
  hits: s.list(s.object({ id: s.count, epoch: s.count, stored_ms: s.count }), 100),
  skipped: s.list(coded, 4096),
  next: s.optional(s.matching(/^\d{1,10}:\d{1,20}$/)),
  reached_ms: s.optional(s.count),
  keys_fetched: s.count,
  stopped: s.optional(coded),
});

/** The search of one chat. */
interface Cursor {
  chat: string;
  after: string | undefined;
  hits: number;
  steps: number;
  /** All that was stored after this time is searched; 0 once the search has ended. */
  reachedMs: number;
}

export async function search(
  cx: Context,
  words: string,
  options: SearchOptions,
): Promise<SearchResult> {
  const { signal, chats } = options;
  const limit = s.givenCount(options.limit ?? 50, "limit", 1, 1000);
  const rows = await cx.inbox.current(signal);
  const skipped = new Map(chats?.filter((id) => !rows.has(id)).map((id) => [id, "not_member"]));
  const hits: (s.Of<typeof stepShape>["hits"][0] & { chat: string })[] = [];
  let keys = 0;

  const advance = async (cursor: Cursor, horizon_ms: number | undefined) => {
    const { chat } = cursor;
    while (cursor.reachedMs > (horizon_ms ?? 0) && cursor.hits < limit && keys < KEYS_MAX) {
      const { after } = cursor;
      // A search skips the epochs that its grant lacks.
      const to = after ? parseInt(after) : await presentEpoch(cx, chat, signal);
      const access = { act: "search", chats: [chat], epochs: { from: 0, to } } as const;
      const json = { words, horizon_ms, after, limit: Math.min(100, limit - cursor.hits) };
      const step = await cx.home.call(
        { path: pathOf(chat, "/search"), json, access, signal },
        stepShape,
      );
      hits.push(...step.hits.map((hit) => ({ ...hit, chat })));
      keys += step.keys_fetched;
      cursor.hits += step.hits.length;
      cursor.after = step.next;
      cursor.reachedMs = step.next ? Math.max(1, step.reached_ms ?? Infinity) : 0;
      const end =
        step.stopped?.code ?? (++cursor.steps >= STEPS_MAX ? "too_many_steps" : undefined);
      const gap = end ?? step.skipped[0]?.code;
      if (gap) skipped.set(chat, gap);
      if (end) cursor.reachedMs = 0;
      if (step.next === after) return;
    }
  };
  const leaveOut = (chat: string, error: unknown): undefined => {
    if (!(error instanceof QuorateError) || hasKind(error, "invalid", "offline", "signed_out"))
      throw error;
    skipped.set(chat, error.code);
  };

  // Anybody can add an account to a chat, so requests are searched only if they are named.
  const cursors = latestFirst(rows)
    .filter((row) => row.last > 0 && (chats ? chats.includes(row.chat) : row.mark !== undefined))
    .map(({ chat, last_ms }): Cursor => ({
      chat,
      after: undefined,
      hits: 0,
      steps: 0,
      reachedMs: last_ms + 1,
    }));
  for (
    let spanMs = FIRST_SPAN_MS, horizon = Infinity;
    horizon > 0 && keys < KEYS_MAX;
    spanMs *= 2
  ) {
    horizon = Math.max(0, cx.clock.now() - spanMs);
    await mapLimited(cursors, CHATS_AT_ONCE, (cursor) =>
      advance(cursor, horizon || undefined).catch((error: unknown) => {
        leaveOut(cursor.chat, error);
        cursor.reachedMs = 0;
      }),
    );
    if (hits.filter((hit) => hit.stored_ms >= horizon).length >= limit) break;
  }

  const newest = hits.sort((a, b) => b.stored_ms - a.stored_ms || b.id - a.id).slice(0, limit);
  const found = await mapLimited(newest, 2 * CHATS_AT_ONCE, async ({ chat, id, epoch }) => {
    const stored = await readStored(cx, chat, id, epoch, signal).catch((error) =>
      leaveOut(chat, error),
    );
    if (!stored) return [];
    const message = messageOf(cx, chat, stored);
    const text = [message.text, ...message.files.map((file) => file.name)].join(" ").trim();
    return [{ message, excerpt: excerpt(text, words) }];
  });
  const isExhausted =
    cursors.every((cursor) => cursor.reachedMs === 0) && (!!chats || !cx.inbox.hasMore);
  return {
    hits: found.flat(),
    complete: isExhausted && hits.length <= limit && skipped.size === 0,
    skipped: [...skipped].map(([chat, code]) => ({ chat, code })),
  };
}
