// What a live device does with its account: devices, notices, logins and the recovery code.

import type { DeviceKey, LoginOptions, Notice, Session } from "../api/accounts.ts";
import * as s from "../core/shape.ts";
import { type Statement, deviceId } from "../core/statement.ts";
import { hasCode, hasKind, sleep } from "../core/tasks.ts";
import { isRefusal } from "../net/problem.ts";
import type { Caller } from "../net/service.ts";
import { AccountChain } from "./chain.ts";
import {
  type Connection,
  type Deployment,
  IDENTITY,
  type Identity,
  type Signer,
  dismiss,
  dismissed,
} from "./deployment.ts";
import { logIn, newRecoveryKey, presentRecoveryKey } from "./login.ts";
import { Approver } from "./pairing.ts";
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
  const unseen = async () => chain.notices(await dismissed(store, account));
  const notices = async (): Promise<Notice[]> =>
    (await unseen()).map(({ hash: _, ...notice }) => notice);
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

  /** The same revocation is submitted until it is confirmed. That needs no grant, and so no live device. */
  const revoke = (device: string) => {
    const name = `${account}/revocation/${s.givenId(device, "a device")}`;
    return store.lock(name, async () => {
      const saved = (await store.get(name)) as Statement | undefined;
      const statement =
        saved ??
        (await signChange(d, account, await chain.refresh(), { revoke: { device } }, [key]));
      // A full disk must not stop a revocation.
      await store.set(name, statement).catch(() => {});
      const result = await submit(d, statement).catch(async (error: unknown) => {
        if (isRefusal(error)) await store.set(name, undefined);
        throw error;
      });
      await store.set(name, undefined);
      return result;
    });
  };

  const methods = {
    async devices() {
      await chain.refresh();
      return chain.devices(d.clock.now());
    },
    deviceRequests: ({ signal } = {}) => approver.requests(signal),
    approveDevice: (codeOrLink) => approver.approve(codeOrLink),
    revokeDevice: (device) => racing(() => revoke(device)),
    async notices() {
      await chain.refresh();
      return notices();
    },
    async dismissNotices(number) {
      if (chain.links.length <= number) await chain.refresh();
      const seen = (await unseen()).filter((notice) => notice.number <= number);
      await dismiss(
        store,
        account,
        seen.map(({ hash }) => hash),
      );
    },
    vetoRecovery: () =>
      racing(async () => {
        await submit(d, await signChange(d, account, await chain.refresh(), "veto", [key]));
      }),

    async replaceRecoveryCode(typed, options = {}) {
      const code = await presentRecoveryKey(typed, await presentCode());
      const [caller, next] = [await withLogin(options), await newRecoveryKey(d, options)];
      await changeWithAuthority(
        caller,
        { set_code: { code: code.publicKey, next_code: next.publicKey } },
        code,
        next,
      );
    },
    async announceRecoveryCode(options = {}) {
      const [caller, next] = [await withLogin(options), await newRecoveryKey(d, options)];
      const fields = {
        device: own,
        code: (await presentCode()) ?? null,
        next_code: next.publicKey,
      };
      await changeWithAuthority(caller, { announce_code: fields }, next);
    },
    async announcedRecoveryCode() {
      const announced = (await readAccount(d, signer)).state.announced_code;
      return announced && { device: announced.device, readyMs: announced.ready_ms };
    },
    async finishRecoveryCode(options = {}) {
      await chain.refresh();
      // The key comes from the verified chain, so that the authority cannot put in its own.
      const next_code = chain.links.findLast(
        (link) => link.change === "announce_code" && link.device === own,
      )?.nextCode;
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
      await d.service.call(await withLogin(options), "unlink", { login }, s.anything);
    },
    async createBot(botStore, options = {}) {
      if (await botStore.get(IDENTITY)) throw s.invalid("the bot's store has an account already");
      const [caller, keyName] = [await withLogin(options), "key/bot"];
      const expiresMs = d.clock.now() + DEVICE_LIFE_MS;
      const genesis = await signGenesis(d, await botStore.createKey(keyName), home, undefined, []);
      const bot = await enrol(d, caller, genesis, "sign_for_bot");
      await botStore.set(IDENTITY, { account: bot, home, keyName, expiresMs } satisfies Identity);
      return bot;
    },
  } satisfies Partial<Session>;

  return {
    methods,
    async read(signal: AbortSignal | undefined) {
      await chain.refresh(signal);
      return { devices: chain.devices(d.clock.now()), homes: chain.servedHomes };
    },
    /** Returns the notices once the chain has reached the number that a home announced. */
    async noticesUpTo(number: number, signal: AbortSignal): Promise<Notice[]> {
      const deadline = Date.now() + ANNOUNCED_MS_MAX;
      while ((await chain.refresh(signal)).number < number && Date.now() < deadline)
        await sleep(500, signal);
      return notices();
    },
    /** Revokes this device, unless it is refused already, and then deletes its key. */
    async signOut(): Promise<void> {
      await racing(() => revoke(own)).catch((error: unknown) => {
        if (!hasKind(error, "signed_out") && !hasCode(error, "statement_revoked")) throw error;
      });
      await store.clear();
    },
  };
}
