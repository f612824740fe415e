import type { DeviceKey, Store } from "../api/accounts.ts";
import type { Trust } from "../core/trust.ts";
import type { Clock } from "../net/clock.ts";
import { Grants } from "../net/grants.ts";
import { Home } from "../net/home.ts";
import type { Nodes } from "../net/nodes.ts";
import type { SignInService } from "../net/service.ts";
import type { Platform } from "./platform.ts";

/** What a device has before it is signed in. */
export interface Deployment {
  trust: Trust;
  clock: Clock;
  store: Store;
  nodes: Nodes;
  service: SignInService;
  platform: Platform;
}

/** The account that the store's device belongs to. */
export interface Identity {
  account: string;
  /** The name of the device's key in the store. */
  keyName: string;
  expiresMs: number;
  /** The home has refused the device. That is not signed, so the key stays. */
  isRefused?: boolean;
}
export const IDENTITY = "identity";

/** A device of an account. */
export interface Signer {
  account: string;
  key: DeviceKey;
}

export async function loadIdentity(store: Store): Promise<(Identity & Signer) | undefined> {
  const identity = (await store.get(IDENTITY)) as Identity | undefined;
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

/** Returns the hashes of the account's statements that need no notice on this device. */
export async function dismissed(store: Store, account: string): Promise<string[]> {
  return ((await store.get(`${account}/dismissed`)) as string[] | undefined) ?? [];
}

export function dismiss(store: Store, account: string, hashes: string[]): Promise<void> {
  const name = `${account}/dismissed`;
  return store.lock(name, async () =>
    store.set(name, [...(await dismissed(store, account)), ...hashes]),
  );
}

export function homeOf(
  { trust, clock, nodes }: Deployment,
  { account, key }: Signer,
  onSettled: (error?: unknown) => Promise<boolean> = async () => false,
): Home {
  const issuer = { iss: account, dep: trust.deployment, home: trust.home.name };
  return new Home(nodes, new Grants(key, issuer, clock), onSettled);
}
