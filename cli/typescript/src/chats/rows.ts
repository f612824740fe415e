import type { ChatKind, ChatState, Role } from "../api/chats.ts";
import { spelledId, struct, variant } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import { chatId } from "../core/statement.ts";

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
  last_epoch: s.optional(s.count),
  profile_epoch: s.optional(s.count),
  genesis: s.optional(s.text(1024)),
});
const ROW_CHARS_MAX = 8 << 10;

/** A row of the sync stream. `json` is the text that the cursor covers. */
export type Row = s.Of<typeof fields> & { json: string };

const genesisShape = s.object({
  genesis: struct({
    deployment: s.anything,
    creator: spelledId,
    device: s.anything,
    kind: variant,
  }),
});
const dialogueShape = struct({ with: spelledId });

/**
 * The device chooses dialogues and settings chats by kind and partner, so a hostile home must not
 * forge those. A chat's id is the hash of its genesis, so the check needs no signature.
 */
function fitsGenesis(row: s.Of<typeof fields>, account: string): boolean {
  if (row.kind !== "settings" && row.kind !== "dialogue") return !row.partner;
  if (!row.genesis || chatId(row.genesis) !== row.chat) return false;
  const { genesis } = s.parse(row.genesis, genesisShape, "genesis");
  const [creator, [kind, content]] = [genesis.creator, genesis.kind];
  if (kind !== row.kind) return false;
  if (kind === "settings") return creator === account && !row.partner;
  const other = dialogueShape(content, kind).with;
  return creator === account ? other === row.partner : other === account && creator === row.partner;
}

export const rowShape =
  (account: string): s.Shape<Row> =>
  (value, path) => {
    const [row, json] = [fields(value, path), JSON.stringify(value)];
    if (json.length > ROW_CHARS_MAX || !fitsGenesis(row, account)) {
      throw s.malformed(`the row of chat ${row.chat} is too long, or does not fit its genesis`);
    }
    return { ...row, json };
  };

export function stateOf(row: Row): ChatState {
  const mark = row.mark ?? 0;
  return {
    id: row.chat,
    kind: row.kind as ChatKind,
    role: row.role as Role,
    partner: row.partner,
    partnerLeft: row.partner_left,
    request: row.mark === undefined,
    banned: row.banned,
    takedown: row.takedown,
    unread: row.takedown === undefined ? Math.max(0, row.last - Math.max(mark, row.first - 1)) : 0,
    mark,
    partnerMark: row.partner_mark,
    first: row.first,
    last: row.last,
    lastMs: row.last_ms,
  };
}

/** Returns the chats that a user sees, the latest first. */
export const latestFirst = (rows: ReadonlyMap<string, Row>) =>
  [...rows.values()].filter((row) => row.kind !== "settings").sort((a, b) => b.last_ms - a.last_ms);
