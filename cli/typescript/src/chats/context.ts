import type { Connection } from "../accounts/deployment.ts";
import type { DeviceKey, Store } from "../api/accounts.ts";
import type { Dates } from "../api/chats.ts";
import { type Statement, deviceId, signStatement } from "../core/statement.ts";
import { Queues } from "../core/tasks.ts";
import type { Trust } from "../core/trust.ts";
import type { Access } from "../net/grants.ts";
import { Focus } from "./focus.ts";
import { Inbox } from "./inbox.ts";

export interface ContextParts extends Connection {
  trust: Trust;
  store: Store;
  account: string;
  key: DeviceKey;
  /** Aborts when the session is closed. */
  closed: AbortSignal;
}

/** What all operations on the chats of one home share. */
export function makeContext(parts: ContextParts) {
  const { trust, home, key, closed } = parts;
  const inbox = new Inbox(home, parts, closed, trust.homes.length > 1);
  return {
    ...parts,
    device: deviceId(key.publicKey),
    inbox,
    focus: new Focus(home),
    /** Geneses whose outcome is unknown, by kind and profile. */
    geneses: new Map<string, Statement>(),
    /** The id of the incomplete upload of each send, by its chat and key. */
    uploads: new Map<string, Promise<string | undefined>>(),
    /** The attempts to finish deletions, by chat. */
    finishing: new Queues(),
    sign: (label: string, fields: object, ...others: DeviceKey[]): Promise<Statement> =>
      signStatement(label, trust.deployment, fields, [key, ...others]),
  };
}
export type Context = ReturnType<typeof makeContext>;

export const read = (chat: string, old?: Dates): Access => ({ act: "read", chats: [chat], old });
export const write = (chat: string, old?: Dates): Access => ({ act: "write", chats: [chat], old });
export const pathOf = (chat: string, rest = "") => `/v1/chats/${chat}${rest}`;
