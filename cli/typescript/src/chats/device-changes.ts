// Lists what a device has signed in chats, so that its owner can undo a thief's changes.

import type { DeviceChange } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { readPayload, variant } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import {
  DELETION,
  MEMBERSHIP,
  type Statement,
  deviceId,
  signedBytes,
  statementShape,
  verify,
} from "../core/statement.ts";
import { mapLimited } from "../core/tasks.ts";
import { NO_CHAT } from "../net/home.ts";
import { askAll } from "../net/homes.ts";
import type { Context } from "./context.ts";

/** For each device. A thief or a hostile home chooses how many there are. */
const PAGES_MAX = 1024;

const changeShape = s.object({
  statement: s.object({ chat: s.id, at_ms: s.count, change: variant }),
});
const deletionShape = s.object({ chat: s.id, at_ms: s.count });
const pageShape = s.object({
  statements: s.list(statementShape, 4096),
  pending_deletions: s.list(statementShape, 4096),
  next: s.optional(s.text()),
});

function ofStatement({ payload }: Statement) {
  const { chat, at_ms: atMs, change } = readPayload(payload, changeShape, "statement").statement;
  const [kind, about] = change;
  // In these changes, every id is an account.
  const ids = /^(add|remove|set_role)/.test(kind) && JSON.stringify(about).match(/[0-9a-f]{64}/g);
  return { chat, atMs, kind, accounts: ids ? [...ids] : [] };
}

function ofDeletion({ payload }: Statement) {
  const { chat, at_ms: atMs } = readPayload(payload, deletionShape, "deletion");
  return { chat, atMs, kind: "deletion", accounts: [] };
}

/** Drops what the device has not signed: the user would "undo" an invented removal by an addition. */
async function signedBy(cx: Context, device: string, label: string, statements: Statement[]) {
  const valid = await mapLimited(statements, 4, async ({ payload, signatures }) => {
    const own = signatures.find(({ key }) => deviceId(key) === device);
    return own && verify(own.key, signedBytes(label, cx.trust.deployment, payload), own.signature);
  });
  return statements.filter((_, at) => valid[at]);
}

/** Adds each page to `all`, so that a later failure loses nothing. */
async function readChanges(
  cx: Context,
  device: string,
  all: DeviceChange[],
  signal: AbortSignal | undefined,
) {
  const path = `/v1/accounts/${cx.account}/devices/${device}/changes`;
  for (let pages = 0, after: string | undefined; pages < PAGES_MAX; pages++) {
    const call = { path, query: { after }, access: NO_CHAT, signal };
    const page: s.Of<typeof pageShape> = await cx.home.call(call, pageShape);
    const changes = [
      ...(await signedBy(cx, device, MEMBERSHIP, page.statements)).map(ofStatement),
      ...(await signedBy(cx, device, DELETION, page.pending_deletions)).map(ofDeletion),
    ];
    for (const change of changes) all.push({ ...change, device, home: cx.name });
    if (!(after = page.next)) return;
  }
  throw new QuorateError(
    "limit",
    "too_many_changes",
    `device ${device} has too many changes to list`,
    { nextStep: "check the members of your chats" },
  );
}

export async function changesOf(
  homes: readonly Context[],
  devices: readonly string[],
  signal: AbortSignal | undefined,
) {
  for (const device of devices) s.givenId(device, "a device");
  const all: DeviceChange[] = [];
  const ask = async (cx: Context) => {
    const read = (device: string) =>
      readChanges(cx, device, all, signal).catch((error: QuorateError) => error);
    return (await mapLimited(devices, 4, read)).find(Boolean);
  };
  const { answers, missingHomes } = await askAll(homes, ask, { signal });
  for (const { home, value: error } of answers) {
    if (error) missingHomes.push({ home: home.name, error });
  }
  if (all.length === 0 && missingHomes.length === homes.length) throw missingHomes[0]!.error;
  return Object.assign(
    all.toSorted((a, b) => b.atMs - a.atMs),
    { missingHomes },
  );
}
