import type { Connection } from "../accounts/deployment.ts";
import type { DeviceKey, Store } from "../api/accounts.ts";
import { count, object } from "../core/shape.ts";
import { type Statement, deviceId, signStatement } from "../core/statement.ts";
import { remember } from "../core/tasks.ts";
import type { Trust } from "../core/trust.ts";
import type { Access, Epochs } from "../net/grants.ts";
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
  const seen = new Map<string, number>();
  /** Returns the newest epoch that is known to have a message, or `other` if that is newer. */
  const newestEpoch = (chat: string, other = -1) => {
    const epoch = Math.max(seen.get(chat) ?? -1, inbox.rows.get(chat)?.last_epoch ?? -1, other);
    return epoch < 0 ? undefined : epoch;
  };
  return {
    ...parts,
    device: deviceId(key.publicKey),
    inbox,
    focus: new Focus(home),
    /** Geneses whose outcome is unknown, by kind and profile. */
    geneses: new Map<string, Statement>(),
    sign: (label: string, fields: object, ...others: DeviceKey[]): Promise<Statement> =>
      signStatement(label, trust.deployment, fields, [key, ...others]),
    newestEpoch,
    noteEpoch(chat: string, epoch: number): void {
      remember(seen, chat, Math.max(epoch, seen.get(chat) ?? 0), 1024);
    },
    /** A write uses the newest epoch, or opens the next one. */
    writing(chat: string): Access {
      const from = newestEpoch(chat, inbox.rows.get(chat)?.profile_epoch);
      return write(chat, from === undefined ? undefined : { from, to: from + 1 });
    },
  };
}
export type Context = ReturnType<typeof makeContext>;

export const read = (chat: string, epochs?: Epochs): Access => ({
  act: "read",
  chats: [chat],
  epochs,
});
export const write = (chat: string, epochs?: Epochs): Access => ({
  act: "write",
  chats: [chat],
  epochs,
});
export const pathOf = (chat: string, rest = "") => `/v1/chats/${chat}${rest}`;

/** Asks the home for a chat's present epoch, where a guess is not enough. */
export async function presentEpoch(
  cx: Context,
  chat: string,
  signal?: AbortSignal,
): Promise<number> {
  const { epochs } = await cx.home.call(
    { path: pathOf(chat), access: read(chat), signal },
    object({ epochs: count }),
  );
  return Math.max(0, epochs - 1);
}
