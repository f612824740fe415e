// Lists what a device has signed in chats, so that its owner can undo a thief's changes.

import type { DeviceChange } from "../api/accounts.ts";
import { spelledId, struct, variant } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import { mapLimited } from "../core/tasks.ts";
import { NO_CHAT } from "../net/home.ts";
import { askAll } from "../net/homes.ts";
import type { Context } from "./context.ts";

/** A hostile home could list more without end. */
const PAGES_MAX = 1024;

const _ = s.anything;
const statementShape = s.object({
  statement: struct({
    chat: spelledId,
    number: _,
    previous: _,
    at_ms: s.count,
    account: _,
    device: _,
    change: variant,
  }),
});
const deletionShape = struct({
  ...{ deployment: _, home: _, chat: spelledId, account: _, device: _, what: _, messages: _ },
  ...{ range: _, objects: _, epochs: _, old: _, pending: _, retry: _, at_ms: s.count },
});
const payloads = s.list(s.object({ payload: s.text(16 << 10) }), 4096);
const pageShape = s.object({
  statements: payloads,
  pending_deletions: payloads,
  next: s.optional(s.text()),
});

function ofStatement({ payload }: { payload: string }) {
  const { chat, at_ms: atMs, change } = s.parse(payload, statementShape, "statement").statement;
  const [kind, about] = change;
  // In these changes, every id is an account.
  const ids = /^(add|remove|set_role)/.test(kind) && JSON.stringify(about).match(/[0-9a-f]{64}/gi);
  return { chat, atMs, kind, accounts: ids ? ids.map((id) => id.toLowerCase()) : [] };
}

function ofDeletion({ payload }: { payload: string }) {
  const { chat, at_ms: atMs } = s.parse(payload, deletionShape, "deletion");
  return { chat, atMs, kind: "deletion", accounts: [] };
}

async function readChanges(cx: Context, device: string, signal: AbortSignal | undefined) {
  const path = `/v1/accounts/${cx.account}/devices/${device}/changes`;
  const all: DeviceChange[] = [];
  for (let pages = 0, after: string | undefined; pages < PAGES_MAX; pages++) {
    const call = { path, query: { after }, access: NO_CHAT, signal };
    const page: s.Of<typeof pageShape> = await cx.home.call(call, pageShape);
    const changes = [
      ...page.statements.map(ofStatement),
      ...page.pending_deletions.map(ofDeletion),
    ];
    for (const change of changes) all.push({ ...change, device, home: cx.name });
    if (!(after = page.next)) return all;
  }
  throw s.malformed("the device's changes do not end");
}

export async function changesOf(
  homes: readonly Context[],
  devices: readonly string[],
  signal: AbortSignal | undefined,
) {
  for (const device of devices) s.givenId(device, "a device");
  const ask = (cx: Context) => mapLimited(devices, 4, (device) => readChanges(cx, device, signal));
  const { answers, missingHomes } = await askAll(homes, ask, { signal });
  const changes = answers.flatMap(({ value }) => value.flat()).sort((a, b) => b.atMs - a.atMs);
  return Object.assign(changes, { missingHomes });
}
