import type { ChatKind, ChatState, Role } from "../api/chats.ts";
import * as s from "../core/shape.ts";
import { type Reader, genesisText, isHidden, readGenesis } from "./genesis.ts";

/** `MESSAGES.EDITS.NUMBER.HASH`, as in `docs/format.md`. */
export const positionShape = s.matching(/^\d{1,15}\.\d{1,15}\.\d{1,15}\.[0-9a-f]{8}$/);
export const editsOf = (position: string) => Number(position.split(".")[1]);

const fields = s.object({
  chat: s.id,
  kind: s.text(32),
  partner: s.optional(s.id),
  partner_left: s.flag,
  role: s.text(32),
  banned: s.flag,
  takedown: s.optional(s.text(1024)),
  position: positionShape,
  profile_revision: s.count,
  mark: s.optional(s.count),
  partner_mark: s.count,
  first: s.count,
  last: s.count,
  last_ms: s.count,
  annotations: s.optional(s.count),
  ttl_s: s.optional(s.count),
  public: s.optional(s.flag),
  genesis: genesisText,
  keeps_removed: s.optional(s.flag),
  pending_deletion: s.optional(
    s.object({ account: s.id, own: s.flag, ends_chat: s.flag, until_ms: s.count }),
  ),
  deletion_cancelled_by: s.optional(s.id),
  unfinished_deletion: s.optional(s.flag),
});
const ROW_CHARS_MAX = 8 << 10;

/** A row of the sync stream. `json` is the text that the cursor covers. */
export type Row = s.Of<typeof fields> & {
  home: string;
  json: string;
  needsUpdate: boolean;
  imported: boolean;
};

/** The device chooses homes, dialogues and settings chats by rows, so a home must not forge those. */
export const rowShape =
  (reader: Reader): s.Shape<Row> =>
  (value, path) => {
    const [row, json] = [fields(value, path), JSON.stringify(value)];
    const { kind, partner, needsUpdate, imported } = readGenesis(reader, row.chat, row.genesis);
    const isChosen = [kind, row.kind].some((each) => each === "dialogue" || isHidden(each));
    if (json.length > ROW_CHARS_MAX || row.partner !== partner || (isChosen && row.kind !== kind)) {
      throw s.malformed(`the row of chat ${row.chat} is too long, or does not fit its genesis`);
    }
    return { ...row, home: reader.name, json, needsUpdate, imported };
  };

export function stateOf(row: Row): ChatState {
  const [mark, pending] = [row.mark ?? 0, row.pending_deletion];
  // `annotations` counts every id after the mark that is no unread message, also deleted ones.
  const unread = row.last - Math.max(mark, row.first - 1) - (row.annotations ?? 0);
  return {
    id: row.chat,
    home: row.home,
    kind: row.kind as ChatKind,
    needsUpdate: row.needsUpdate,
    imported: row.imported,
    role: row.role as Role,
    partner: row.partner,
    partnerLeft: row.partner_left,
    request: row.mark === undefined,
    banned: row.banned,
    takedown: row.takedown,
    unread:
      (row.takedown === undefined ? Math.max(0, unread) : 0) +
      (pending && !pending.own ? 1 : 0) +
      (row.deletion_cancelled_by ? 1 : 0),
    mark,
    partnerMark: row.partner_mark,
    first: row.first,
    last: row.last,
    lastMs: row.last_ms,
    timerS: row.ttl_s,
    public: row.public ?? false,
    keepsRemoved: row.keeps_removed ?? false,
    pendingDeletion: pending && {
      account: pending.account,
      mine: pending.own,
      scope: pending.ends_chat ? "chat" : "clear",
      untilMs: pending.until_ms,
    },
    deletionCancelledBy: row.deletion_cancelled_by,
    unfinishedDeletion: row.unfinished_deletion ?? false,
    chainTip: row.position.split(".").slice(2).join("."),
  };
}

/** Returns the chats that a user sees, the latest first. */
export const latestFirst = (rows: readonly Row[]) =>
  rows.filter((row) => !isHidden(row.kind)).sort((a, b) => b.last_ms - a.last_ms);
