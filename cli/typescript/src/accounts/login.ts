// Takes the user through a provider's login, which the service binds to the device's key.

import type { DeviceKey, LoginOptions, RecoveryCodeOptions } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { hex, random } from "../core/bytes.ts";
import { recoveryCode, recoveryKey } from "../core/codes.ts";
import * as s from "../core/shape.ts";
import { deviceId } from "../core/statement.ts";
import { abortable, ignoring, sleep } from "../core/tasks.ts";
import { secureUrl } from "../net/nodes.ts";
import type { Deployment } from "./deployment.ts";

const LOGIN_MS_MAX = 10 * 60_000;
const POLL_MS = 2_000;

const startShape = s.object({
  url: s.text(),
  code: s.optional(s.matching(/^[\w-]{1,32}$/)),
  ticket: s.optional(s.text()),
});
const redeemShape = s.object({ proof: s.text(), account: s.optional(s.id) });
export type FreshLogin = s.Of<typeof redeemShape>;

export const loginFailed = (code: string) =>
  new QuorateError("forbidden", `login_${code}`, `the login failed (${code})`, {
    nextStep:
      code === "not_allowed" ? "ask the operator of this service for access" : "log in again",
  });

/** The user closed the SDK's own dialog, or the program has no standard input. */
export const unanswered = (callback: string) =>
  new QuorateError(
    "forbidden",
    "login_cancelled",
    "the question about the recovery code got no answer",
    {
      nextStep: `repeat the call and answer it; without a terminal, pass \`${callback}\``,
    },
  );

/** Exchanges the parameters with which the browser came back for the proof of a fresh login. */
export async function redeem(
  d: Deployment,
  key: DeviceKey,
  returned: URLSearchParams,
): Promise<FreshLogin> {
  // A hostile service can send the user through a login that it began elsewhere (RFC 9207).
  const isOwn =
    new Set(returned.keys()).size === returned.size &&
    returned.get("iss") === d.service.url &&
    returned.get("device") === deviceId(key.publicKey);
  if (!isOwn) {
    const what = "the login was for another sign-in service or device, so it was not used";
    throw new QuorateError("unverified", "login_mix_up", what, {
      nextStep: "tell the operator of this app: its sign-in service may be compromised",
    });
  }
  const ticket = returned.get("ticket");
  if (!ticket) throw loginFailed(/^\w{1,32}$/.exec(returned.get("error") ?? "")?.[0] ?? "denied");
  return d.service.call({ key }, "redeem", { ticket }, redeemShape);
}

/** With `mayLeave`, a browser unloads the page instead of returning. */
export async function logIn(
  d: Deployment,
  key: DeviceKey,
  options: LoginOptions,
  mayLeave = false,
): Promise<FreshLogin> {
  const { signal } = options;
  const provider = options.provider ?? (await d.service.info()).providers[0]?.name;
  const start = async (fields: object) => {
    const begun = await d.service.call(
      { key, signal },
      "start",
      { provider, ...fields },
      startShape,
    );
    // A `javascript:` address would run the authority's script in the app's origin.
    return { ...begun, url: new URL(secureUrl(begun.url)).href };
  };
  if (options.withCode) {
    const { code, ticket } = await start({});
    // The service's own link could lead to another service's page.
    const url = `${d.service.url}/code?provider=${encodeURIComponent(provider ?? "")}`;
    if (options.openLogin) await options.openLogin(url, code);
    else d.platform.tell(`Open ${url}, log in, and enter the code ${code}`);
    for (
      const deadline = Date.now() + LOGIN_MS_MAX;
      Date.now() < deadline;
      await sleep(POLL_MS, signal)
    ) {
      const login = await d.service
        .call({ key, signal }, "redeem", { ticket }, redeemShape)
        .catch(ignoring("pending"));
      if (login) return login;
    }
    throw loginFailed("expired");
  }
  const state = hex(random(16));
  const receiver = await d.platform.listen(state, options, mayLeave);
  let timer: ReturnType<typeof setTimeout> | undefined;
  try {
    const { url } = await start({ return_to: receiver.returnTo, state });
    const expired = new Promise<never>(
      (_, reject) => (timer = setTimeout(reject, LOGIN_MS_MAX, loginFailed("expired"))),
    );
    return await redeem(
      d,
      key,
      await abortable(Promise.race([receiver.receive(url), expired]), signal),
    );
  } finally {
    clearTimeout(timer);
    receiver.close();
  }
}

/** Makes a recovery code. The user has it before any statement that names it can leave the device. */
export async function newRecoveryKey(
  d: Deployment,
  options: RecoveryCodeOptions,
  code = recoveryCode(),
): Promise<DeviceKey> {
  const question = `Your recovery code is ${code}\nSave it: you need it if you lose all devices. Then press Enter.`;
  if (options.showRecoveryCode)
    await abortable(Promise.resolve(options.showRecoveryCode(code)), options.signal);
  else if ((await d.platform.ask(question)) === undefined) throw unanswered("showRecoveryCode");
  return recoveryKey(code);
}

/** Codes whose statement may still take effect, by the key of the code that they replace. */
const unsettled = new Map<string, string>();

/** Runs `replace` with the next code. A retry gets the same, because either attempt can win. */
export async function withNextCode(
  d: Deployment,
  present: DeviceKey,
  options: RecoveryCodeOptions,
  replace: (next: DeviceKey) => Promise<unknown>,
): Promise<void> {
  const code = unsettled.get(present.publicKey) ?? recoveryCode();
  const next = await newRecoveryKey(d, options, code);
  unsettled.set(present.publicKey, code);
  await replace(next);
  unsettled.delete(present.publicKey);
}

/** Derives the key of a typed code, which must have this public key. */
export async function presentRecoveryKey(
  typed: string,
  publicKey: string | undefined,
): Promise<DeviceKey> {
  const key = await recoveryKey(typed);
  if (key.publicKey === publicKey) return key;
  throw s.invalid("this is not the account's recovery code", "recovery_code_wrong");
}
