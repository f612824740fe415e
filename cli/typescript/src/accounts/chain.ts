// Reads the account's chain, and believes it only if enough custodians have signed its tip.

import type { Device, Freshness, Notice, Waiting } from "../api/accounts.ts";
import { readPayload, requiresShape, updateNeeded, variant } from "../core/payload.ts";
import {
  KEEPS_UNKNOWN,
  REVOKED,
  VETOED,
  VETO_ENDED,
  restrictionsHash,
  restrictionsShape,
} from "../core/restrictions.ts";
import * as s from "../core/shape.ts";
import { accountId, deviceId, statementHash } from "../core/statement.ts";
import { Queues } from "../core/tasks.ts";
import {
  type Ack,
  type Tip,
  acksShape,
  isBlocking,
  requireSigned,
  signedMsOf,
  tipFields,
  validAcks,
} from "../core/trust.ts";
import { NO_CHAT } from "../net/home.ts";
import { askAny } from "../net/homes.ts";
import type { Connection, Deployment, Signer } from "./deployment.ts";

/** More than the limits of `docs/identity.md` allow. */
const STATEMENTS_MAX = 24_000;
const CHARS_MAX = 64 << 20;
const INACTIVITY_MONTHS_DEFAULT = 18;
const DAY_MS = 24 * 3_600_000;
const ANNOUNCEMENT_WAIT_MS = 14 * DAY_MS;
/** Each custodian's officers choose the wait, and no tip has their signature for it. */
const RECOVERY_WAIT_MS_MIN = 3 * DAY_MS;
/** After this age of a tip, two thirds of the shortest wait are left for a veto. */
const TIP_AGE_MS_MAX = RECOVERY_WAIT_MS_MIN / 3;
/** The longest wait, the 30 days after it, and a day for the statement to arrive. */
const OPEN_MS_MAX = 45 * DAY_MS;

const replyShape = s.object({
  ...tipFields,
  statements: s.list(s.object({ payload: s.text(16 << 10) }), STATEMENTS_MAX),
  acks: acksShape,
  custodians: s.optional(s.record),
});
const names = s.list(s.name, 1024);
const unlinkShape = s.object({ linked_ms: s.count });

/** Reads an announcement's intent. Its `subject` is a code's key, a chat's tag, or a login's time. */
function intentShape(value: unknown, path: string) {
  const [kind, about] = variant(value, path) as [Waiting["kind"], unknown];
  const read = (field: string, shape: s.Shape<string>) => shape(s.record(about, path)[field], path);
  if (kind === "unlink") return { kind, subject: String(unlinkShape(about, path).linked_ms) };
  return {
    kind,
    subject: kind === "code" ? read("next_code", s.key) : kind === "chat" ? read("tag", s.id) : "",
  };
}
type Intent = s.Of<typeof intentShape>;
const RECOVERY: Intent = { kind: "recovery", subject: "" };

const viewShape = s.object({
  homes: s.optional(s.list(s.name, 64)),
  restrictions: restrictionsShape,
  announced: s.list(
    s.object({ statement: s.id, device: s.id, intent: intentShape, ready_ms: s.count }),
    STATEMENTS_MAX,
  ),
  recovery: s.optional(s.object({ statement: s.id, public: s.key, begun_ms: s.count })),
  fork: s.optional(
    s.list(
      s.object({
        number: s.count,
        change: s.text(64),
        device: s.optional(s.id),
        status: s.text(64),
      }),
      STATEMENTS_MAX,
    ),
  ),
  devices: s.optional(
    s.list(
      s.object({ id: s.id, by: s.optional(s.id), added_ms: s.count, expires_ms: s.count }),
      STATEMENTS_MAX,
    ),
  ),
  authorities: s.optional(names),
  code_only: s.optional(s.flag),
  inactivity_months: s.optional(s.count),
  restricted: s.optional(s.flag),
});
/** The account at one custodian. Only its tip and `items`, its restrictions, are signed. */
type View = s.Of<typeof viewShape> & Omit<Ack, "restrictions"> & { items: Set<string> };
const payloadShape = s.object({
  genesis: s.optional(
    s.object({
      home: s.name,
      authorities: names,
      device: s.key,
      expires_ms: s.count,
      created_ms: s.count,
      requires: requiresShape,
    }),
  ),
  statement: s.optional(
    s.object({
      account: s.id,
      number: s.count,
      previous: s.id,
      at_ms: s.count,
      change: variant,
    }),
  ),
});

interface ChangeFields {
  public?: string;
  device?: string;
  expires_ms?: number;
  by?: string;
  code?: string | undefined;
  next_code?: string;
  revoke_others?: boolean;
  drop?: string[];
  authorities?: string[];
  intent?: Intent;
  code_only?: boolean;
  months?: number;
  restricted?: boolean;
}
const addition = { public: s.key, expires_ms: s.count };
const codes = { code: s.optional(s.key), next_code: s.key };
const CHANGES = new Map<string, s.Shape<ChangeFields>>([
  ["add_device", s.object({ ...addition, by: s.id })],
  ["renew", s.object({ device: s.id, expires_ms: s.count })],
  ["recover_begin", s.object({ public: s.key })],
  ["recover_finish", s.object(addition)],
  ["recover_with_code", s.object({ ...addition, ...codes, revoke_others: s.flag, drop: names })],
  ["announce", s.object({ device: s.id, intent: intentShape, code: s.optional(s.key) })],
  ["set_authorities", s.object({ authorities: names })],
  ["set_recovery", s.object({ code_only: s.flag })],
  ["set_code", s.object(codes)],
  ["set_inactivity", s.object({ months: s.count })],
  ["set_restricted", s.object({ restricted: s.flag })],
]);

const NOTICES = new Map<string, Notice["kind"]>([
  ["add_device", "device_added"],
  ["recover_begin", "recovery_begun"],
  ["recover_finish", "recovered"],
  ["recover_with_code", "recovered"],
  ["announce", "announced"],
  ["set_code", "recovery_code_replaced"],
]);
const ADDITIONS = new Map<string, Device["addedBy"]>([
  ["genesis", "sign_up"],
  ["add_device", "approval"],
  ["recover_finish", "recovery"],
  ["recover_with_code", "recovery"],
]);

export interface Link extends Tip, ChangeFields {
  previous?: string;
  /** The account's home, in the genesis. */
  home?: string;
  atMs: number;
  change: string;
}

type Addition = Pick<Device, "addedBy" | "approver" | "addedMs" | "expiresMs" | "fromFork">;

export type Wait = Intent & Pick<Waiting, "id" | "device" | "readyMs">;

function linkOf(account: string, statement: { payload: string }): Link {
  const { genesis, statement: fields } = readPayload(statement.payload, payloadShape, "statement");
  const hash = statementHash(statement.payload);
  if (genesis && accountId(statement.payload) === account) {
    if (genesis.requires.length > 0) throw updateNeeded("the account");
    const { home, authorities, expires_ms, created_ms: atMs } = genesis;
    const about = { device: deviceId(genesis.device), authorities, expires_ms };
    return { hash, ...about, home, number: 0, atMs, change: "genesis" };
  }
  if (fields?.account !== account) throw s.malformed("a statement is about another account");
  const [change, value] = fields.change;
  const about = CHANGES.get(change)?.(value, change) ?? {};
  if (about.public) about.device = deviceId(about.public);
  const { number, previous, at_ms: atMs } = fields;
  return { hash, ...about, number, previous, atMs, change };
}

export class AccountChain {
  /** Verified, from the genesis on. */
  links: readonly Link[] = [];
  /** The homes that custodians serve. It is not signed, so it can only add to the trust file's. */
  servedHomes: string[] = [];
  #signedMs: number | undefined;
  readonly #views = new Map<string, View>();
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
      const { links, views, signedMs, tip, at } = await askAny(this.#homes, own, read, signal);
      // A wrong clock would spoil the account's statements at all homes.
      if (at.isOwn || this.#homes.length === 1) this.#d.clock.observe(at.clock.now());
      const lists = [...views.values()].map(({ homes = [] }) => homes);
      // One custodian alone must not keep every export from being complete.
      const isServed = (name: string) =>
        lists.filter((list) => list.includes(name)).length >= Math.min(2, lists.length);
      this.servedHomes = [...new Set(lists.flat())].filter(isServed);
      // An old answer must not undo what this device has seen.
      if (this.links[tip.number]?.hash !== tip.hash) this.links = links;
      for (const [name, view] of views) {
        if (view.entry >= (this.#views.get(name)?.entry ?? 0)) this.#views.set(name, view);
      }
      this.#signedMs = Math.max(this.#signedMs ?? 0, Math.min(signedMs, Date.now()));
      return this.links.at(-1) ?? tip;
    });
  }

  /** Reads the chain, and says how old the newest tip is that this device has seen. */
  async freshness(): Promise<Pick<Freshness, "signedMs" | "isStale">> {
    // A home hides a recovery just as well by refusing to answer.
    await this.refresh().catch(() => undefined);
    const [{ store }, name] = [this.#d, `${this.#signer.account}/signed`];
    const stored = (await store.get(name)) as number | undefined;
    const known = [stored, this.#signedMs].filter((ms) => ms !== undefined);
    const signedMs = known.length > 0 ? Math.max(...known) : Date.now();
    if (signedMs !== stored) await store.set(name, signedMs);
    // Homes correct every other clock.
    return { signedMs, isStale: Date.now() - signedMs > TIP_AGE_MS_MAX };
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
        return { links: links.slice(0, reply.number + 1), ...(await this.#verify(reply)) };
      }
      if (reply.statements.length === 0) return undefined;
    }
  }

  /** A tip counts only with the restrictions that it names, so that a home cannot hide one. */
  async #verify(reply: s.Of<typeof replyShape>) {
    const [{ trust }, chain] = [this.#d, { account: this.#signer.account }];
    const views = new Map<string, View>();
    const shown = (await validAcks(trust, chain, reply.acks)).filter((ack) => {
      try {
        const view = viewShape(reply.custodians?.[ack.custodian], "custodians");
        if (restrictionsHash(view.restrictions) !== ack.restrictions) return false;
        views.set(ack.custodian, { ...ack, ...view, items: new Set(view.restrictions) });
        return true;
      } catch {
        // One custodian's malformed answer must not make the chain unreadable.
        return false;
      }
    });
    await requireSigned(trust, chain, reply, shown, false);
    return { views, signedMs: signedMsOf(trust, reply, shown) };
  }

  /** Returns the custodians that have any of these restrictions. */
  #holders(...items: string[]): string[] {
    const has = (view: View) => items.some((item) => view.items.has(item));
    return [...this.#views].flatMap(([name, view]) => (has(view) ? name : []));
  }

  #isInForce(...items: string[]): boolean {
    return isBlocking(this.#d.trust, this.#holders(...items));
  }

  /**
   * Returns what the custodians say that know a fork, because the links are only one of its branches.
   *
   * This is the home's word. Two custodians must name each item, so that none can invent one.
   */
  #afterFork<T>(itemsOf: (view: View) => T[]): T[] {
    const namedBy = new Map<string, { item: T; custodians: Set<string> }>();
    for (const [name, view] of this.#views) {
      for (const item of view.fork?.length ? itemsOf(view) : []) {
        const key = JSON.stringify(item);
        if (!namedBy.has(key)) namedBy.set(key, { item, custodians: new Set() });
        namedBy.get(key)!.custodians.add(name);
      }
    }
    const agreed = [...namedBy.values()].filter(({ custodians }) => custodians.size > 1);
    return agreed.sort((a, b) => b.custodians.size - a.custodians.size).map(({ item }) => item);
  }

  /** Returns the settings that most custodians have after a fork, or else the `signed` ones. */
  #settings<T extends object>(signed: T, of: (view: View) => T): T & { fromFork?: true } {
    const [merged = signed] = this.#afterFork((view) => [of(view)]);
    const isSame = JSON.stringify(merged) === JSON.stringify(signed);
    return { ...merged, ...(!isSame && { fromFork: true }) };
  }

  #signedAdditions(): Map<string, Addition> {
    const all = new Map<string, Addition>();
    for (const { change, device: id, by: approver, atMs, expires_ms: expiresMs } of this.links) {
      if (!id || expiresMs === undefined) continue;
      const addedBy = ADDITIONS.get(change);
      const added = all.get(id) ?? (addedBy && { addedBy, approver, addedMs: atMs });
      if (added) all.set(id, { ...added, expiresMs, fromFork: false });
    }
    return all;
  }

  /** Lists the devices that the verified statements have added, in that order. */
  signedDevices(): Device[] {
    return this.#describe(this.#signedAdditions(), new Set());
  }

  /** Lists the devices of all branches. Those of other branches come last. */
  devices(): Device[] {
    const all = this.#signedAdditions();
    const reported = this.#afterFork((view) => view.devices ?? []);
    for (const { id, by, added_ms, expires_ms } of reported.sort(
      (a, b) => a.added_ms - b.added_ms,
    )) {
      const known = all.get(id);
      const added = { approver: by, addedMs: added_ms, fromFork: true };
      const expiresMs = Math.max(known?.expiresMs ?? 0, expires_ms);
      all.set(id, { addedBy: by ? "approval" : "recovery", ...added, ...known, expiresMs });
    }
    const disputed = new Set<string>();
    for (const { number, change, device, status } of this.#afterFork((view) => view.fork!)) {
      const addedBy = ADDITIONS.get(change);
      if (status !== "disputed" || !device || !addedBy) continue;
      disputed.add(device);
      if (all.has(device)) continue;
      const addedMs = this.links.findLast((link) => link.number < number)?.atMs ?? 0;
      all.set(device, {
        addedBy,
        approver: undefined,
        addedMs,
        expiresMs: Infinity,
        fromFork: true,
      });
    }
    return this.#describe(all, disputed);
  }

  #describe(additions: Map<string, Addition>, disputed: Set<string>): Device[] {
    const own = deviceId(this.#signer.key.publicKey);
    const cut = this.links.filter((link) => link.revoke_others).at(-1)?.number ?? 0;
    const earlier = this.links.slice(0, cut).filter(({ change }) => ADDITIONS.has(change));
    const recovered = new Set(earlier.map(({ device }) => device));
    return [...additions].map(([id, added]) => {
      const revokedAt = this.#holders(REVOKED + id, VETO_ENDED + id);
      const mayVeto = !recovered.has(id) && !this.#isInForce(VETO_ENDED + id);
      const isRevoked = !mayVeto || isBlocking(this.#d.trust, revokedAt);
      const unrevoked = added.expiresMs <= this.#d.clock.now() ? "expired" : "live";
      const state = isRevoked ? "revoked" : disputed.has(id) ? "disputed" : unrevoked;
      // A custodian with another tip may know a kept device that these statements do not show.
      const finishedAt = revokedAt.filter((name) => {
        const { items, number, hash } = this.#views.get(name)!;
        return !items.has(KEEPS_UNKNOWN + id) && this.links[number]?.hash === hash;
      });
      const keepsUnknown = isRevoked && !isBlocking(this.#d.trust, finishedAt);
      return { id, current: id === own, ...added, state, revokedAt, mayVeto, keepsUnknown };
    });
  }

  recoverySettings() {
    let [authorities, codeOnly] = [[] as string[], false];
    for (const link of this.links) {
      authorities = (link.authorities ?? authorities).filter((name) => !link.drop?.includes(name));
      codeOnly = link.code_only ?? codeOnly;
    }
    return this.#settings({ authorities: [...new Set(authorities)].sort(), codeOnly }, (view) => ({
      authorities: [...new Set(view.authorities ?? authorities)].sort(),
      codeOnly: view.code_only ?? codeOnly,
    }));
  }

  dataSettings() {
    let [inactivityMonths, restricted] = [INACTIVITY_MONTHS_DEFAULT, false];
    for (const link of this.links) {
      inactivityMonths = link.months ?? inactivityMonths;
      restricted = link.restricted ?? restricted;
    }
    return this.#settings({ inactivityMonths, restricted }, (view) => ({
      inactivityMonths: view.inactivity_months ?? inactivityMonths,
      restricted: view.restricted ?? restricted,
    }));
  }

  /** Lists the recoveries and announcements that a veto can stop. */
  waits(): Wait[] {
    let waits: Wait[] = [];
    for (const { change, hash: id, device = "", atMs, intent, ...link } of this.links) {
      if (atMs + OPEN_MS_MAX < this.#d.clock.now()) continue;
      if (ADDITIONS.get(change) === "recovery") waits = [];
      if (link.next_code) waits = waits.filter(({ kind }) => kind !== "code");
      if (link.authorities) waits = waits.filter(({ kind }) => kind !== "authorities");
      if (change === "recover_begin")
        waits.push({ ...RECOVERY, id, device, readyMs: atMs + RECOVERY_WAIT_MS_MIN });
      if (intent && !link.code)
        waits.push({ ...intent, id, device, readyMs: atMs + ANNOUNCEMENT_WAIT_MS });
    }
    return [...waits, ...this.#waitsOnOtherBranches()].filter(
      ({ id, device }) => !this.#isInForce(VETOED + id, REVOKED + device, VETO_ENDED + device),
    );
  }

  /** These are the home's word. Two custodians must name each, so that none can invent one. */
  #waitsOnOtherBranches(): Wait[] {
    const known = new Set(this.links.map(({ hash }) => hash));
    const [firstNamedBy, waits] = [new Map<string, string>(), new Map<string, Wait>()];
    for (const [name, { announced, recovery }] of this.#views) {
      const note = (id: string, intent: Intent, device: string, readyMs: number) => {
        if (known.has(id)) return;
        if ((firstNamedBy.get(id) ?? name) === name) firstNamedBy.set(id, name);
        else waits.set(id, { ...intent, id, device, readyMs });
      };
      for (const each of announced) note(each.statement, each.intent, each.device, each.ready_ms);
      if (!recovery) continue;
      const readyMs = recovery.begun_ms + RECOVERY_WAIT_MS_MIN;
      note(recovery.statement, RECOVERY, deviceId(recovery.public), readyMs);
    }
    return [...waits.values()];
  }

  /** Lists what waits, then the changes since this device was added, then the revocations. */
  notices(): Notice[] {
    const own = deviceId(this.#signer.key.publicKey);
    const start = this.links.findIndex(
      ({ change, device }) => device === own && ADDITIONS.has(change),
    );
    const notices = new Map<string, Notice>();
    const note = (id: string, kind: Notice["kind"], device?: string, atMs?: number) =>
      notices.set(id, { id, kind, device, atMs });
    for (const { id, kind, device } of this.waits())
      note(id, kind === "recovery" ? "recovery_begun" : "announced", device);
    for (const { change, hash, device, atMs } of this.links.slice(start + 1)) {
      if (change !== "renew") note(hash, NOTICES.get(change) ?? "account_changed", device, atMs);
    }
    for (const { id, state } of this.devices()) {
      if (state === "revoked") note(id, "device_revoked", id);
    }
    return [...notices.values()];
  }
}
