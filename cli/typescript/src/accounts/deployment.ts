import type { DeviceKey, Store } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { invalid } from "../core/shape.ts";
import { hasKind } from "../core/tasks.ts";
import type { Trust } from "../core/trust.ts";
import type { Clock } from "../net/clock.ts";
import { Grants } from "../net/grants.ts";
import { Home } from "../net/home.ts";
import type { HomeNodes } from "../net/homes.ts";
import type { SignInService } from "../net/service.ts";
import type { Platform } from "./platform.ts";

/** Each home has its own clock, so that a wrong one spoils no grant for another. */
export interface DeployedHome extends HomeNodes {
  clock: Clock;
}

/** What a device has before it is signed in. */
export interface Deployment {
  trust: Trust;
  /** For statements about the account. */
  clock: Clock;
  store: Store;
  /** In the order of the trust file. */
  homes: readonly DeployedHome[];
  service: SignInService;
  platform: Platform;
}

/** The account that the store's device belongs to. */
export interface Identity {
  /** The format of the whole store. */
  format: typeof FORMAT;
  account: string;
  /** The home in the account's genesis. Undefined until this device has read that. */
  home?: string | undefined;
  /** The name of the device's key in the store. */
  keyName: string;
  expiresMs: number;
  /** The account's home has refused the device. That is not signed, so the key stays. */
  isRefused?: boolean;
}
export const IDENTITY = "identity";
/** The format of stores and keystores: the feature level that introduced it. */
export const FORMAT = 3;

/** Refuses a store or a keystore of another version, whose values could be misread. */
export function requireFormat(format: unknown, what: string): void {
  if (format === FORMAT) return;
  const next =
    typeof format === "number" && format > FORMAT
      ? "a later version; update this program"
      : "a version before 0.2.0 whose data this version cannot read; delete it, and log in again";
  throw invalid(`${what} is from ${next}`, "store_format");
}

/** A device of an account. */
export interface Signer {
  account: string;
  key: DeviceKey;
}

export async function loadIdentity(store: Store): Promise<(Identity & Signer) | undefined> {
  const identity = (await store.get(IDENTITY)) as Identity | undefined;
  if (identity) requireFormat(identity.format, "the stored data of this device");
  const key = identity && (await store.getKey(identity.keyName));
  return key && { ...identity, key };
}

/** Changes the stored identity, unless another tab has signed out or in meanwhile. */
export function updateIdentity(
  store: Store,
  keyName: string,
  change: Partial<Identity>,
): Promise<void> {
  return store.lock(IDENTITY, async () => {
    const identity = (await store.get(IDENTITY)) as Identity | undefined;
    if (identity?.keyName === keyName) await store.set(IDENTITY, { ...identity, ...change });
  });
}

/** The ids of the notices that this device does not show, and of the devices that it has approved. */
type IdList = "dismissed" | "approved";

export async function readIds(store: Store, account: string, list: IdList): Promise<string[]> {
  return ((await store.get(`${account}/${list}`)) as string[] | undefined) ?? [];
}

export function addIds(store: Store, account: string, list: IdList, ids: string[]): Promise<void> {
  const name = `${account}/${list}`;
  return store.lock(name, async () =>
    store.set(name, [...new Set([...(await readIds(store, account, list)), ...ids])]),
  );
}

/** A home, as one device calls it. */
export interface Connection extends DeployedHome {
  home: Home;
  /** Whether it is the account's home. */
  isOwn: boolean;
}

/** Gives the device its own grants for each home. `own` is the account's home, if that is known. */
export function connectHomes(
  { trust, homes }: Deployment,
  { account, key }: Signer,
  own: string | undefined,
  onSettled: (isOwn: boolean, error?: unknown) => Promise<boolean> = async () => false,
): Connection[] {
  const knowsOwn = homes.some(({ name }) => name === own);
  return homes.map(({ name, nodes, clock }) => {
    const isOwn = name === own;
    const grants = new Grants(key, { iss: account, dep: trust.deployment, home: name }, clock);
    const home = new Home(nodes, grants, async (error) => {
      if (await onSettled(isOwn || !knowsOwn, error)) return true;
      if (isOwn || !knowsOwn || !hasKind(error, "signed_out")) return false;
      // The refusal is not signed, so another home must not sign the device out everywhere.
      const { code, message } = error as QuorateError;
      throw new QuorateError("forbidden", code, message, { home: name, cause: error });
    });
    return { name, nodes, clock, home, isOwn };
  });
}
