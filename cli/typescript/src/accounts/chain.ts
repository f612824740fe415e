// Reads the account's chain, and believes it only if enough custodians have signed its tip.

import type { Device, Notice } from "../api/accounts.ts";
import { spelledId, struct, variant } from "../core/payload.ts";
import * as s from "../core/shape.ts";
import { accountId, deviceId, statementHash } from "../core/statement.ts";
import { Queues } from "../core/tasks.ts";
import { type Tip, acksShape, requireSigned, tipFields } from "../core/trust.ts";
import { NO_CHAT } from "../net/home.ts";
import { askAny } from "../net/homes.ts";
import type { Connection, Deployment, Signer } from "./deployment.ts";

/** More than the limits of `docs/identity.md` allow. */
const STATEMENTS_MAX = 24_000;
const CHARS_MAX = 64 << 20;

const replyShape = s.object({
  ...tipFields,
  statements: s.list(s.object({ payload: s.text(16 << 10) }), STATEMENTS_MAX),
  acks: acksShape,
  custodians: s.optional(s.record),
});
const viewShape = s.object({ homes: s.optional(s.list(s.name, 64)) });
const payloadShape = s.object({
  genesis: s.optional(
    struct({
      deployment: s.anything,
      home: s.name,
      authorities: s.anything,
      device: spelledId,
      expires_ms: s.count,
      secret: s.anything,
      code: s.anything,
      created_ms: s.count,
    }),
  ),
  statement: s.optional(
    struct({
      account: spelledId,
      number: s.count,
      previous: spelledId,
      at_ms: s.count,
      change: variant,
    }),
  ),
});

interface ChangeFields {
  public?: string;
  device?: string;
  expires_ms?: number;
  next_code?: string;
  revoke?: string[];
}
const addition = { public: spelledId, expires_ms: s.count };
const codes = { code: s.anything, next_code: spelledId };
const CHANGES = new Map<string, s.Shape<ChangeFields>>([
  ["add_device", struct(addition)],
  ["renew", struct({ device: spelledId, expires_ms: s.count })],
  ["revoke", struct({ device: spelledId })],
  ["recover_begin", struct({ public: spelledId })],
  ["recover_finish", struct(addition)],
  ["recover_with_code", struct({ ...addition, ...codes, revoke: s.list(spelledId) })],
  ["announce_code", struct({ device: spelledId, ...codes })],
  ["set_code", struct(codes)],
]);

const NOTICES = new Map<string, Notice["kind"]>([
  ["add_device", "device_added"],
  ["revoke", "device_revoked"],
  ["recover_begin", "recovery_begun"],
  ["recover_finish", "recovered"],
  ["recover_with_code", "recovered"],
  ["announce_code", "recovery_code_announced"],
  ["set_code", "recovery_code_replaced"],
]);
const ADDITIONS = new Map<string, Device["addedBy"]>([
  ["genesis", "sign_up"],
  ["add_device", "approval"],
  ["recover_finish", "recovery"],
  ["recover_with_code", "recovery"],
]);

export interface Link extends Tip {
  previous?: string;
  /** The account's home, in the genesis. */
  home?: string;
  atMs: number;
  change: string;
  /** The device that it is about. */
  device: string | undefined;
  expiresMs: number | undefined;
  nextCode?: string | undefined;
  revokes: string[];
}

function linkOf(account: string, statement: { payload: string }): Link {
  const { genesis, statement: fields } = s.parse(statement.payload, payloadShape, "statement");
  const common = { hash: statementHash(statement.payload) };
  if (genesis && accountId(statement.payload) === account) {
    const about = { device: deviceId(genesis.device), expiresMs: genesis.expires_ms, revokes: [] };
    const { home, created_ms: atMs } = genesis;
    return { ...common, ...about, home, number: 0, atMs, change: "genesis" };
  }
  if (fields?.account !== account) throw s.malformed("a statement is about another account");
  const [change, value] = fields.change;
  const about = CHANGES.get(change)?.(value, change) ?? {};
  const device = about.public ? deviceId(about.public) : about.device;
  const revokes = change === "revoke" && device ? [device] : (about.revoke ?? []);
  const { number, previous, at_ms: atMs } = fields;
  return {
    ...common,
    number,
    previous,
    atMs,
    change,
    device,
    revokes,
    expiresMs: about.expires_ms,
    nextCode: about.next_code,
  };
}

export class AccountChain {
  /** Verified, from the genesis on. */
  links: readonly Link[] = [];
  /** The homes that custodians serve. It is not signed, so it can only add to the trust file's. */
  servedHomes: string[] = [];
  readonly #d: Deployment;
  readonly #homes: readonly Connection[];
  readonly #signer: Signer;
  readonly #queue = new Queues();

  constructor(d: Deployment, homes: readonly Connection[], signer: Signer) {
    this.#d = d;
    this.#homes = homes;
    this.#signer = signer;
  }

  /** Brings the chain up to date through any home, and returns its last statement. */
  refresh(signal?: AbortSignal): Promise<Link> {
    return this.#queue.run("", async () => {
      const read = async (at: Connection, signal: AbortSignal) => {
        // After a fork, the tip can be on another branch than the known statements.
        const found =
          (await this.#extend(at, [...this.links], signal)) ?? (await this.#extend(at, [], signal));
        const tip = found?.links.at(-1);
        if (!found || !tip) throw s.malformed("the account's statements do not form a chain");
        return { ...found, tip, at };
      };
      const own = this.#homes.find(({ isOwn }) => isOwn)?.name;
      const { links, served, tip, at } = await askAny(this.#homes, own, read, signal);
      // A wrong clock would spoil the account's statements at all homes.
      if (at.isOwn || this.#homes.length === 1) this.#d.clock.observe(at.clock.now());
      this.servedHomes = served;
      // An old answer must not undo what this device has seen.
      if (this.links[tip.number]?.hash !== tip.hash) this.links = links;
      return this.links.at(-1) ?? tip;
    });
  }

  async #extend({ home }: Connection, links: Link[], signal: AbortSignal) {
    const { account } = this.#signer;
    for (let chars = 0; ;) {
      const call = {
        path: `/v1/accounts/${account}/statements`,
        query: { from: links.length },
        access: NO_CHAT,
        signal,
      };
      const reply = await home.call(call, replyShape);
      for (const statement of reply.statements) {
        const link = linkOf(account, statement);
        if (link.number !== links.length || link.previous !== links.at(-1)?.hash) return undefined;
        chars += statement.payload.length;
        if (links.push(link) > STATEMENTS_MAX || chars > CHARS_MAX) return undefined;
      }
      if (links[reply.number]?.hash === reply.hash) {
        await requireSigned(this.#d.trust, { account }, reply, reply.acks, false);
        const views = Object.values(reply.custodians ?? {}).slice(0, 64);
        const lists = views.map((view) => viewShape(view, "custodians").homes ?? []);
        // One custodian alone must not keep every export from being complete.
        const isServed = (name: string) =>
          lists.filter((list) => list.includes(name)).length >= Math.min(2, lists.length);
        const served = [...new Set(lists.flat())].filter(isServed);
        return { links: links.slice(0, reply.number + 1), served };
      }
      if (reply.statements.length === 0) return undefined;
    }
  }

  devices(nowMs: number): Device[] {
    const own = deviceId(this.#signer.key.publicKey);
    const revoked = new Set(this.links.flatMap((link) => link.revokes));
    const devices = new Map<string, Device>();
    for (const { change, device: id, atMs, expiresMs } of this.links) {
      if (!id || expiresMs === undefined) continue;
      const addedBy = ADDITIONS.get(change);
      const added =
        devices.get(id) ?? (addedBy && { id, current: id === own, addedBy, addedMs: atMs });
      const state = revoked.has(id) ? "revoked" : expiresMs <= nowMs ? "expired" : "live";
      if (added) devices.set(id, { ...added, state, expiresMs });
    }
    return [...devices.values()];
  }

  /** Lists the changes since this device was added, except for these hashes. */
  notices(dismissed: readonly string[]): (Notice & { hash: string })[] {
    const own = deviceId(this.#signer.key.publicKey);
    const start = this.links.findIndex(
      ({ change, device }) => device === own && ADDITIONS.has(change),
    );
    const notices = [];
    for (const { change, hash, number, device, atMs } of this.links.slice(start + 1)) {
      if (change === "renew" || change === "veto" || dismissed.includes(hash)) continue;
      notices.push({ number, kind: NOTICES.get(change) ?? "account_changed", device, atMs, hash });
    }
    return notices;
  }
}
