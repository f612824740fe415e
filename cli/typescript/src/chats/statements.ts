// Lists a chat's statements (`docs/grants.md`), and sets its timer (`docs/deletion.md`).

import type { ChatStatement, Outcome, StatementsOptions } from "../api/chats.ts";
import * as s from "../core/shape.ts";
import { hasCode } from "../core/tasks.ts";
import { type Context, pathOf, read } from "./context.ts";
import { changeChat } from "./members.ts";

const TIMER_S_MAX = 365 * 24 * 3600;
/** How often a timer is signed again, because its first epoch was opened meanwhile. */
const RACES_MAX = 8;

const pageShape = s.object({
  statements: s.list(
    s.object({
      number: s.count,
      after: s.count,
      at_ms: s.count,
      by: s.id,
      change: s.text(32) as s.Shape<ChatStatement["change"]>,
      accounts: s.list(s.id, 128),
      history: s.flag,
      ttl_s: s.optional(s.count),
    }),
  ),
  next: s.optional(s.text()),
});

export async function listStatements(cx: Context, chat: string, options: StatementsOptions) {
  const { before, signal } = options;
  const query = {
    before: before && [before.after, before.number].map((n) => s.givenCount(n, "before")).join("."),
    limit: s.givenCount(options.limit ?? 50, "limit", 1, 256),
  };
  const call = { path: pathOf(chat, "/statements"), query, access: read(chat), signal };
  const { statements, next } = await cx.home.call(call, pageShape);
  // Each one must precede the last, or a home could keep a caller paging in a circle.
  let later = before ?? { after: Infinity, number: 0 };
  for (const each of statements) {
    if ((later.after - each.after || later.number - each.number) <= 0)
      throw s.malformed("the statements are out of order");
    later = each;
  }
  const listed = statements.map(({ at_ms, ttl_s, ...rest }): ChatStatement => ({
    ...rest,
    atMs: at_ms,
    timerS: ttl_s,
  }));
  return { statements: listed.reverse(), hasOlder: !!next && listed.length > 0 };
}

export async function setTimer(cx: Context, chat: string, seconds?: number): Promise<Outcome> {
  const ttl_s = seconds === undefined ? seconds : s.givenCount(seconds, "a timer", 1, TIMER_S_MAX);
  const call = { path: pathOf(chat, "/ttl"), access: read(chat) };
  for (let races = 1; ; races++) {
    const { next_epoch } = await cx.home.call(call, s.object({ next_epoch: s.count }));
    try {
      return await changeChat(cx, chat, { set_timer: { ttl_s, from_epoch: next_epoch } });
    } catch (error) {
      if (!hasCode(error, "statement_epochs") || races >= RACES_MAX) throw error;
    }
  }
}
