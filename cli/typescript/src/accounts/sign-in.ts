// Makes this device a live device of an account, by whichever way applies.

import type { DeviceKey, Recovery, SignInOptions } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import { hex, random } from "../core/bytes.ts";
import { invalid } from "../core/shape.ts";
import { type Statement, deviceId } from "../core/statement.ts";
import { abortable, hasCode, hasKind } from "../core/tasks.ts";
import { describeCompany } from "../core/trust.ts";
import { isRefusal } from "../net/problem.ts";
import type { Caller } from "../net/service.ts";
import { AccountChain } from "./chain.ts";
import {
  type Deployment,
  FORMAT,
  IDENTITY,
  type Identity,
  type Signer,
  addIds,
  connectHomes,
  loadIdentity,
  updateIdentity,
} from "./deployment.ts";
import {
  type FreshLogin,
  logIn,
  unanswered,
  newRecoveryKey,
  presentRecoveryKey,
  redeem,
  withNextCode,
} from "./login.ts";
import { requestPairing } from "./pairing.ts";
import { renew } from "./renewal.ts";
import {
  DEVICE_LIFE_MS,
  countersign,
  enrol,
  racing,
  readAccount,
  signChange,
  signGenesis,
  submit,
} from "./statements.ts";

const CANDIDATE = "candidate";

/** A key that no account has yet, and the statement that may have added it to one. */
interface Candidate {
  keyName: string;
  /** A genesis without `account`. */
  sent?: { account?: string; statement: Statement } | undefined;
}

/** Returns the stored identity if nothing speaks against it. */
export async function resume(d: Deployment) {
  const identity = await loadIdentity(d.store);
  return identity?.home && !identity.isRefused && identity.expiresMs > d.clock.now()
    ? { ...identity, home: identity.home }
    : undefined;
}

/** `returned` has the parameters with which the page came back from a login. */
export async function signIn(
  d: Deployment,
  options: SignInOptions,
  returned: URLSearchParams | undefined,
): Promise<void> {
  const { store } = d;
  const login = (key: DeviceKey) =>
    returned ? redeem(d, key, returned) : logIn(d, key, options, true);
  const former = await loadIdentity(store);
  const standing = former && (await revive(d, former, login, options.signal));
  if (standing === "live") return;

  const { keyName, key, sent } = await store.lock(
    CANDIDATE,
    async (): Promise<Candidate & { key: DeviceKey }> => {
      const stored = (await store.get(CANDIDATE)) as Candidate | undefined;
      const known = stored && (await store.getKey(stored.keyName));
      if (known && stored.keyName !== former?.keyName) return { ...stored, key: known };
      const keyName = `key/${hex(random(8))}`;
      const key = await store.createKey(keyName);
      await store.set(CANDIDATE, { keyName });
      return { keyName, key };
    },
  );
  const enrolment = new Enrolment(d, keyName, key, options);
  const enrolAfterLogin = async () => {
    const fresh = await login(key);
    // An authority could otherwise revoke the device, deny its account, and so have the key deleted.
    if (standing === "may_veto" && fresh.account !== former?.account) {
      throw new QuorateError("forbidden", "wrong_login", "this device has another account", {
        nextStep: "use that account's login, or another browser profile or store",
      });
    }
    return enrolment.run(fresh);
  };
  const account = (await enrolment.finishSent(sent)) ?? (await enrolAfterLogin());
  const { home, expiresMs } = await readOwnDevice(d, { account, key }, options.signal).catch(
    async (error: unknown) => {
      // The next attempt must not take this key for enrolled again.
      if (hasKind(error, "signed_out")) await store.set(CANDIDATE, undefined);
      throw error;
    },
  );
  await store.set(IDENTITY, {
    format: FORMAT,
    account,
    home,
    keyName,
    expiresMs,
  } satisfies Identity);
  await store.set(CANDIDATE, undefined);
  if (former) await store.set(former.keyName, undefined);
}

async function readOwnDevice(
  d: Deployment,
  signer: Signer & Pick<Identity, "home">,
  signal: AbortSignal | undefined,
) {
  const chain = new AccountChain(d, connectHomes(d, signer, signer.home), signer);
  await chain.refresh(signal);
  const devices = chain.signedDevices();
  // Revocations have no position, so a new device notes those that came before it.
  const revoked = devices.flatMap(({ id, state }) => (state === "revoked" ? id : []));
  if (!signer.home) await addIds(d.store, signer.account, "dismissed", revoked);
  const own = devices.find((device) => device.current);
  if (own) return { ...own, home: chain.links[0]?.home };
  throw new QuorateError(
    "unverified",
    "device_missing",
    "the account's chain does not have this device",
  );
}

/** Makes a refused or expired device work again. Unless it is `live` then, it needs a new key. */
async function revive(
  d: Deployment,
  identity: Identity & Signer,
  login: (key: DeviceKey) => Promise<FreshLogin>,
  signal: AbortSignal | undefined,
): Promise<"live" | "may_veto" | "revoked"> {
  const own = await readOwnDevice(d, identity, signal).catch((error: unknown) => {
    if (!hasKind(error, "signed_out")) throw error;
  });
  if (!own?.mayVeto) return "revoked";
  const { state, home, expiresMs } = own;
  await updateIdentity(d.store, identity.keyName, { home, expiresMs, isRefused: state !== "live" });
  if (state !== "expired") return state === "live" ? state : "may_veto";
  // A bot needs no login.
  await renew(d, identity, { signal }).catch(async (error: unknown) => {
    if (!hasCode(error, "login_required")) throw error;
    await renew(d, identity, { signal, proof: (await login(identity.key)).proof });
  });
  return "live";
}

class Enrolment {
  readonly #d: Deployment;
  readonly #keyName: string;
  readonly #key: DeviceKey;
  readonly #options: SignInOptions;

  constructor(d: Deployment, keyName: string, key: DeviceKey, options: SignInOptions) {
    this.#d = d;
    this.#keyName = keyName;
    this.#key = key;
    this.#options = options;
  }

  /** Submits the statement of an interrupted attempt again. Returns the account if it is in force. */
  async finishSent(sent: Candidate["sent"]): Promise<string | undefined> {
    try {
      return sent && (await this.#send(sent, { key: this.#key, signal: this.#options.signal }));
    } catch (error) {
      if (!isRefusal(error) && !hasCode(error, "statement_not_done")) throw error;
      return undefined;
    }
  }

  /** Signs up, pairs or recovers, and returns the account. */
  async run({ account, proof }: FreshLogin): Promise<string> {
    const [d, key, options] = [this.#d, this.#key, this.#options];
    const common = { key, proof, signal: options.signal };
    if (!account) {
      const home = await abortable(this.#chooseHome(), options.signal);
      const code = await newRecoveryKey(d, options);
      return this.#send(
        { statement: await signGenesis(d, key, home, code, options.otherAuthorities) },
        common,
      );
    }
    const caller = { ...common, account };
    const { state } = await readAccount(d, caller);
    if (state.devices.some(({ id }) => id === deviceId(key.publicKey))) return account;
    for (let mistake: Error | undefined; ;) {
      const choice = await abortable(this.#choose(mistake), options.signal);
      if (choice.method === "pair") return this.#pair(caller);
      const code = await presentRecoveryKey(choice.code, state.code).catch(
        (error: Error) => void (mistake = error),
      );
      if (code) return this.#recover(caller, code, choice);
    }
  }

  async #chooseHome(): Promise<string> {
    const homes = this.#d.trust.homes.map(describeCompany);
    const { chooseHome } = this.#options;
    const name = homes.length > 1 && chooseHome ? await chooseHome(homes) : homes[0]!.name;
    if (homes.some((home) => home.name === name)) return name;
    throw invalid(`the trust file has no home ${name}`, "unknown_home");
  }

  async #choose(
    mistake: Error | undefined,
  ): ReturnType<NonNullable<SignInOptions["chooseAccess"]>> {
    if (this.#options.chooseAccess) return this.#options.chooseAccess(mistake);
    const question = "Enter your recovery code, or nothing to approve this device on another one.";
    const code = await this.#d.platform.ask(
      mistake ? `Error: ${mistake.message}. ${question}` : question,
    );
    if (code === undefined) throw unanswered("chooseAccess");
    return code.trim() ? { method: "recover", code } : { method: "pair" };
  }

  async #pair(caller: Caller & Signer): Promise<string> {
    const d = this.#d;
    // A browser's dialog would stop the pairing until it is closed, so only the code is shown.
    const tell = ({ code }: { code: string | undefined }) =>
      void (code && d.platform.tell(`Approve this device if the other one shows ${code}`));
    const approved = await requestPairing(d, caller, this.#options.showPairing ?? tell);
    const { statement } = await countersign(d, caller, approved);
    return this.#send({ account: caller.account, statement }, caller);
  }

  async #recover(caller: Caller & Signer, code: DeviceKey, choice: Recovery): Promise<string> {
    const [d, { account, key }] = [this.#d, caller];
    const { keepDevices, dropOtherAuthorities } = choice;
    const { authority } = await d.service.info();
    const attempt = async (next: DeviceKey) => {
      const { state } = await readAccount(d, caller);
      const fields = {
        public: key.publicKey,
        expires_ms: d.clock.now() + DEVICE_LIFE_MS,
        code: code.publicKey,
        next_code: next.publicKey,
        revoke_others: !keepDevices,
        drop: state.authorities.filter((name) => dropOtherAuthorities && name !== authority).sort(),
      };
      const signed = await signChange(d, account, state, { recover_with_code: fields }, [
        key,
        code,
        next,
      ]);
      return this.#send(
        { account, statement: (await countersign(d, caller, signed)).statement },
        caller,
      );
    };
    await withNextCode(d, code, this.#options, (next) => racing(() => attempt(next)));
    return account;
  }

  /** Saves a statement, so that a later `signIn` can submit the same one, and submits it. */
  async #send(sent: NonNullable<Candidate["sent"]>, caller: Caller): Promise<string> {
    await this.#d.store.set(CANDIDATE, { keyName: this.#keyName, sent } satisfies Candidate);
    if (!sent.account) return enrol(this.#d, caller, sent.statement);
    await submit(this.#d, sent.statement, caller.signal);
    return sent.account;
  }
}
