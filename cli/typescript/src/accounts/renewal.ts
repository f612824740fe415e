import { deviceId } from "../core/statement.ts";
import { hasCode, hasKind } from "../core/tasks.ts";
import type { Caller } from "../net/service.ts";
import {
  type Deployment,
  type Identity,
  type Signer,
  loadIdentity,
  updateIdentity,
} from "./deployment.ts";
import {
  DEVICE_LIFE_MS,
  countersign,
  racing,
  readAccount,
  signChange,
  submit,
} from "./statements.ts";

/** Custodians always accept one renewal of a device in 15 days. */
const RENEW_BEFORE_MS = 14 * 24 * 3_600_000;
const PAUSE_MS = 10 * 60_000;

/**
 * Renews the device, and returns its new expiry.
 *
 * One tab renews at a time, and the others then find the work done. A renewal changes nothing
 * else, so one with an unknown outcome is simply signed again.
 */
export function renew(
  d: Deployment,
  identity: Identity & Signer,
  caller: Partial<Caller> = {},
): Promise<number> {
  const { account, key, keyName } = identity;
  const asDevice = { ...caller, account, key };
  return d.store.lock("renewal", async () => {
    const stored = await loadIdentity(d.store);
    const soonMs = Math.max(identity.expiresMs, d.clock.now() + RENEW_BEFORE_MS);
    if (stored?.keyName === keyName && stored.expiresMs > soonMs) return stored.expiresMs;
    const expiresMs = await racing(async () => {
      const { state } = await readAccount(d, asDevice);
      // That call has corrected the clock, which a home may have set.
      const expires_ms = d.clock.now() + DEVICE_LIFE_MS;
      const change = { renew: { device: deviceId(key.publicKey), expires_ms } };
      const signed = await countersign(
        d,
        asDevice,
        await signChange(d, account, state, change, [key]),
      );
      await submit(d, signed.statement, caller.signal);
      return expires_ms;
    });
    await updateIdentity(d.store, keyName, { expiresMs, isRefused: false });
    return expiresMs;
  });
}

/** Returns the observer of the homes' answers that renews a device while it is in use. */
export function keepRenewed(d: Deployment, given: Identity & Signer) {
  const identity = { ...given };
  let latest = { beganMs: 0, succeeded: Promise.resolve(false) };
  return async (isOwn: boolean, error?: unknown): Promise<boolean> => {
    const hasExpired = hasCode(error, "device_expired");
    const isNear = identity.expiresMs - d.clock.now() < RENEW_BEFORE_MS;
    const isDue = hasExpired ? isOwn || isNear : !error && isNear;
    if (isDue && d.service.exists && Date.now() - latest.beganMs > PAUSE_MS) {
      const renewed = renew(d, identity).then((expiresMs) => (identity.expiresMs = expiresMs));
      latest = { beganMs: Date.now(), succeeded: renewed.then(Boolean, () => false) };
    }
    if (hasExpired && (await latest.succeeded)) return true;
    if (isOwn && hasKind(error, "signed_out"))
      await updateIdentity(d.store, identity.keyName, { isRefused: true });
    return false;
  };
}
