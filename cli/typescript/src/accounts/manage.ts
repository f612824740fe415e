// What a live device does with its account: devices, notices, logins and the recovery code.

import type {
  AnnounceOptions,
  DeviceKey,
  Intent,
  LoginOptions,
  Notice,
  Session,
} from "../api/accounts.ts";
import * as s from "../core/shape.ts";
import { type Statement, chatTag, deviceId } from "../core/statement.ts";
import { hasKind, sleep } from "../core/tasks.ts";
import type { Caller } from "../net/service.ts";
import { AccountChain } from "./chain.ts";
import {
  type Connection,
  type Deployment,
  FORMAT,
  IDENTITY,
  type Identity,
  type Signer,
  addIds,
  readIds,
} from "./deployment.ts";
import { logIn, newRecoveryKey, presentRecoveryKey, withNextCode } from "./login.ts";
import { Approver } from "./pairing.ts";
import { knownWaiting, readWaiting, signRevocation } from "./restrict.ts";
import {
  type AccountChange,
  DEVICE_LIFE_MS,
  countersign,
  enrol,
  racing,
  readAccount,
  signChange,
  signGenesis,
  submit,
} from "./statements.ts";

/** The home announces a statement before custodians have it, and they may refuse it. */
const ANNOUNCED_MS_MAX = 30_000;

export function manageAccount(
  d: Deployment,
  signer: Signer,
  home: string,
  homes: readonly Connection[],
) {
  const { account, key } = signer;
  const [{ store }, own] = [d, deviceId(key.publicKey)];
  const chain = new AccountChain(d, homes, signer);
  const approver = new Approver(d, signer, chain);
  const notices = async (): Promise<Notice[]> => {
    const dismissed = new Set(await readIds(store, account, "dismissed"));
    return chain.notices().filter(({ id }) => !dismissed.has(id));
  };
  const presentCode = async () => (await readAccount(d, signer)).state.code;
  const withLogin = async (options: LoginOptions): Promise<Caller> => ({
    ...signer,
    signal: options.signal,
    proof: (await logIn(d, key, options)).proof,
  });
  const changeWithAuthority = (caller: Caller, change: AccountChange, ...codes: DeviceKey[]) =>
    racing(async () => {
      const signed = await signChange(d, account, await chain.refresh(), change, [key, ...codes]);
      await submit(d, (await countersign(d, caller, signed)).statement);
    });

  /** Returns the fresh login, which can also serve for the announced change. */
  const announce = async (given: Intent, { recoveryCode, ...options }: AnnounceOptions = {}) => {
    const codes = recoveryCode ? [await presentRecoveryKey(recoveryCode, await presentCode())] : [];
    const { authority } = await d.service.info();
    const intent =
      given === "close"
        ? given
        : "chat" in given
          ? { chat: { tag: chatTag(account, s.givenId(given.chat, "a chat")) } }
          : { unlink: { authority, linked_ms: given.login.linkedMs } };
    const [caller, code] = [await withLogin(options), codes[0]?.publicKey ?? null];
    await changeWithAuthority(caller, { announce: { device: own, intent, code } }, ...codes);
    return caller;
  };

  const revokeThisDevice = async () => {
    const name = `${account}/revocation`;
    let statement = (await store.get(name)) as Statement | undefined;
    try {
      await chain.refresh();
      if (chain.signedDevices().some(({ current, state }) => current && state !== "live")) return;
      statement = await signRevocation(d, signer, chain, own);
      // A full disk must not stop a revocation.
      await store.set(name, statement).catch(() => {});
    } catch (error) {
      // After an earlier attempt, the home can refuse the device before enough custodians do.
      if (!hasKind(error, "signed_out")) throw error;
    }
    if (statement) await submit(d, statement);
  };

  const submitClosing = async ({ recoveryCode, ...options }: AnnounceOptions) => {
    const name = `${account}/closing`;
    const saved = (await store.get(name)) as Statement | undefined;
    // After a closing whose answer was lost, the homes refuse this device.
    const isRefused = (error: unknown) => hasKind(error, "signed_out");
    if (saved && (await chain.refresh().then(() => false, isRefused))) return submit(d, saved);
    const codes = recoveryCode ? [await presentRecoveryKey(recoveryCode, await presentCode())] : [];
    const caller = await withLogin(options);
    return racing(async () => {
      const signed = await signChange(d, account, await chain.refresh(), "close", [key, ...codes]);
      const { statement } = await countersign(d, caller, signed);
      await store.set(name, statement);
      return submit(d, statement);
    });
  };

  const methods = {
    async devices() {
      await chain.refresh();
      return chain.devices();
    },
    deviceRequests: ({ signal } = {}) => approver.requests(signal),
    approveDevice: (codeOrLink) => approver.approve(codeOrLink),
    async revokeDevice(device) {
      s.givenId(device, "a device");
      await chain.refresh();
      return submit(d, await signRevocation(d, signer, chain, device));
    },
    async notices() {
      await chain.refresh();
      return notices();
    },
    async freshness() {
      const age = await chain.freshness();
      return { ...age, notices: await notices(), waiting: knownWaiting(d, signer, chain) };
    },
    dismissNotice: async (id) => addIds(store, account, "dismissed", [s.givenId(id, "a notice")]),
    waiting: () => readWaiting(d, signer, chain),
    announce: async (intent, options) => void (await announce(intent, options)),
    async recoverySettings() {
      await chain.refresh();
      return chain.recoverySettings();
    },
    async dataSettings() {
      await chain.refresh();
      return chain.dataSettings();
    },
    setInactivity: async (months, options = {}) =>
      changeWithAuthority(await withLogin(options), { set_inactivity: { months } }),
    setRestricted: async (restricted, options = {}) =>
      changeWithAuthority(await withLogin(options), { set_restricted: { restricted } }),
    async setCodeOnly(code_only, typed, options = {}) {
      const code = await presentRecoveryKey(typed, await presentCode());
      await changeWithAuthority(await withLogin(options), { set_recovery: { code_only } }, code);
    },

    async replaceRecoveryCode(typed, options = {}) {
      const code = await presentRecoveryKey(typed, await presentCode());
      const caller = await withLogin(options);
      await withNextCode(d, code, options, (next) => {
        const set_code = { code: code.publicKey, next_code: next.publicKey };
        return changeWithAuthority(caller, { set_code }, code, next);
      });
    },
    async announceRecoveryCode(options = {}) {
      const [caller, next] = [await withLogin(options), await newRecoveryKey(d, options)];
      const intent = { code: { next_code: next.publicKey } };
      await changeWithAuthority(caller, { announce: { device: own, intent, code: null } }, next);
    },
    async finishRecoveryCode(options = {}) {
      await chain.refresh();
      // The key comes from the verified chain, so that the authority cannot put in its own.
      const next_code = chain.links.findLast(
        (link) => link.intent?.kind === "code" && link.device === own,
      )?.intent?.subject;
      if (!next_code)
        throw s.invalid("this device has announced no recovery code", "no_announcement");
      const set_code = { code: (await presentCode()) ?? null, next_code };
      await changeWithAuthority(await withLogin(options), { set_code });
    },

    async logins() {
      const [{ logins }, { providers }] = await Promise.all([
        readAccount(d, signer),
        d.service.info(),
      ]);
      const titleOf = (provider: string) =>
        providers.find(({ name }) => name === provider)?.title ?? provider;
      return logins.map(({ id, provider, linked_ms = 0 }) => ({
        id,
        provider: titleOf(provider),
        linkedMs: linked_ms,
      }));
    },
    async linkLogin({ newProvider, ...options } = {}) {
      const caller = await withLogin(options);
      const { proof } = await logIn(
        d,
        key,
        newProvider ? { ...options, provider: newProvider } : options,
      );
      await d.service.call(caller, "link", { other: proof }, s.anything);
    },
    async removeLogin(login, options = {}) {
      const caller = await (options.recoveryCode
        ? announce({ login }, options)
        : withLogin(options));
      await d.service.call(caller, "unlink", { login: login.id }, s.anything);
    },
    async createBot(botStore, options = {}) {
      if (await botStore.get(IDENTITY)) throw s.invalid("the bot's store has an account already");
      const [caller, keyName] = [await withLogin(options), "key/bot"];
      const expiresMs = d.clock.now() + DEVICE_LIFE_MS;
      const genesis = await signGenesis(d, await botStore.createKey(keyName), home, undefined, []);
      const bot = await enrol(d, caller, genesis, "sign_for_bot");
      await botStore.set(IDENTITY, {
        format: FORMAT,
        account: bot,
        home,
        keyName,
        expiresMs,
      } satisfies Identity);
      return bot;
    },
  } satisfies Partial<Session>;

  return {
    methods,
    async read(signal: AbortSignal | undefined) {
      await chain.refresh(signal);
      return { devices: chain.devices(), homes: chain.servedHomes };
    },
    /** Returns the notices once the chain has reached the number that a home announced. */
    async noticesUpTo(number: number, signal: AbortSignal): Promise<Notice[]> {
      const deadline = Date.now() + ANNOUNCED_MS_MAX;
      while ((await chain.refresh(signal)).number < number && Date.now() < deadline)
        await sleep(500, signal);
      return notices();
    },
    /** Closes the account, and then deletes this device's key. */
    async close(options: AnnounceOptions) {
      const outcome = await submitClosing(options);
      await store.clear();
      return outcome;
    },
    /** Revokes this device, unless it is refused already, and then deletes its key. */
    async signOut(): Promise<void> {
      await revokeThisDevice();
      await store.clear();
    },
  };
}
