// A chat's id is the hash of its genesis, so a home cannot change what the genesis says.

import { readPayload, requiresShape, variant } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import { chatId } from "../core/statement.ts";

export const genesisText = s.text(1024);

const KINDS = ["own", "dialogue", "group", "channel", "settings", "archive"];

/** Whether a chat of this kind has only its creator, and no conversation. No list shows it. */
export const isHidden = (kind: string) => kind === "settings" || kind === "archive";

const genesisShape = s.object({
  genesis: s.object({
    home: s.name,
    creator: s.id,
    kind: variant,
    requires: requiresShape,
    archive: s.optional(s.id),
  }),
});
const dialogueShape = s.object({ with: s.id });

/** Who reads a genesis, and from which home. */
export interface Reader {
  account: string;
  /** The home that sent the genesis. */
  name: string;
  /** Whether that is the account's home. */
  isOwn: boolean;
}

/**
 * Returns a chat's kind and the partner of a dialogue. Throws unless the chat belongs to this home.
 * With `needsUpdate`, this version must sign nothing for the chat.
 *
 * Any home can invent a genesis that names itself. So only the account's home can have its
 * settings, and a dialogue at another home needs the custodians' signatures, too.
 */
export function readGenesis(reader: Reader, chat: string, payload: string) {
  const wrong = (what: string) => s.malformed(`chat ${chat} ${what}`);
  if (chatId(payload) !== chat) throw wrong("does not fit its genesis");
  const { genesis } = readPayload(payload, genesisShape, "genesis");
  const [kind, content] = genesis.kind;
  const needsUpdate = !KINDS.includes(kind) || genesis.requires.length > 0;
  if (genesis.home !== reader.name) throw wrong(`does not belong to home ${reader.name}`);
  const isCreator = genesis.creator === reader.account;
  if (kind === "settings" && !(isCreator && reader.isOwn))
    throw wrong("is not this account's chat for settings");
  if (kind === "archive" && !isCreator) throw wrong("is another account's archive");
  const imported = genesis.archive !== undefined;
  if (kind !== "dialogue") return { kind, partner: undefined, needsUpdate, imported };
  const other = dialogueShape(content, kind).with;
  if (!isCreator && other !== reader.account) throw wrong("is a dialogue of other accounts");
  return { kind, partner: isCreator ? other : genesis.creator, needsUpdate, imported };
}
