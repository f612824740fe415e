// A client of the sign-in service that signs whatever a test wants. It shares no code with the SDK.

import { blake3 } from "@noble/hashes/blake3.js";
import { type Deployment, HOME, type SignInService, logIn } from "@quorate/harness";
import { createHash, generateKeyPairSync, randomBytes, sign } from "node:crypto";

/** Where logins return to. Nothing listens there: the test reads the address. */
export const APP = "https://app.example/";

export interface Signed {
  payload: string;
  signatures: { key: string; signature: string }[];
}

/** A refusal by the service, the home or the custodians. The message is its code. */
export class Refusal extends Error {}

const derive = (label: string, bytes: Buffer) =>
  Buffer.from(blake3(bytes, { context: Buffer.from(label) })).toString("hex");

function sortedWithoutNull(_: string, value: unknown) {
  if (typeof value !== "object" || Array.isArray(value)) return value;
  if (value === null) return undefined;
  return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)));
}

export const base64url = (json: object) => Buffer.from(JSON.stringify(json)).toString("base64url");

export const inAWeekMs = () => Date.now() + 7 * 86_400_000;

async function request(url: string, init: RequestInit): Promise<any> {
  const response = await fetch(url, init);
  const reply = await response.json();
  if (!response.ok) throw new Refusal(reply.code, { cause: reply });
  return reply;
}

function post(url: string, body: object): Promise<any> {
  const headers = { "content-type": "application/json" };
  return request(url, { method: "POST", headers, body: JSON.stringify(body) });
}

/** Returns the ticket of an address to which a login has returned, or throws its error. */
export function ticketOf(returned: URL): string {
  const fields = new URLSearchParams(returned.hash.slice(1));
  const ticket = fields.get("ticket");
  if (ticket === null) throw new Refusal(fields.get("error") ?? `no ticket in ${returned}`);
  return ticket;
}

/** An Ed25519 key: that of a device, or of a recovery code. */
export class Device {
  readonly #pair = generateKeyPairSync("ed25519");
  readonly #public = Buffer.from(this.#pair.publicKey.export({ format: "jwk" }).x!, "base64url");
  readonly public = `ed25519:${this.#public.toString("hex")}`;
  readonly id = derive("quorate/device-id/1", Buffer.from(this.public));
  readonly #deployment: Deployment;

  constructor(deployment: Deployment) {
    this.#deployment = deployment;
  }

  /** Signs `content` with this key and the `others`. */
  sign(content: object, others: Device[] = [], label = "quorate/account/1"): Signed {
    const payload = JSON.stringify(content, sortedWithoutNull);
    const deployment = Buffer.from(this.#deployment.id, "hex");
    const bytes = Buffer.concat([Buffer.from(`${label}\0`), deployment, Buffer.from(payload)]);
    const signatures = [this, ...others].map((signer) => {
      const signature = sign(null, bytes, signer.#pair.privateKey).toString("hex");
      return { key: signer.public, signature };
    });
    return { payload, signatures };
  }

  /** `fields` are added to the payload, or replace its own. */
  call(service: SignInService, call: object, fields: object = {}): Promise<any> {
    const payload = { service: service.url, at_ms: Date.now(), call, ...fields };
    return post(`${service.url}/v1/calls`, this.sign(payload, [], "quorate/sign-in/1"));
  }

  /** Returns the address of the provider's login page. */
  async start(service: SignInService, provider: string): Promise<string> {
    return (await this.call(service, { start: { provider, return_to: APP } })).url;
  }

  redeem(service: SignInService, ticket: string): Promise<{ proof: string; account?: string }> {
    return this.call(service, { redeem: { ticket } });
  }

  async logIn(service: SignInService, provider: string, name: string) {
    return this.redeem(service, ticketOf(await logIn(await this.start(service, provider), name)));
  }

  /** Creates an account whose recovery code has the key `code`, and returns its id. */
  async signUp(service: SignInService, proof: string, code: Device): Promise<string> {
    const genesis = {
      deployment: this.#deployment.id,
      home: HOME,
      authorities: [service.authority],
      device: this.public,
      expires_ms: inAWeekMs(),
      code: code.public,
      created_ms: Date.now(),
      nonce: randomBytes(16).toString("hex"),
      requires: [],
    };
    const statement = this.sign({ genesis }, [code]);
    return (await this.call(service, { sign: { statement } }, { proof })).account;
  }

  /** Sends a statement about an account to the home. */
  submit(account: string, statement: Signed): Promise<unknown> {
    return post(`${this.#deployment.homeUrls[0]}/v1/accounts/${account}/statements`, { statement });
  }

  /** Lists the account's chats at the home, which only a device of the account can. */
  listChats(account: string): Promise<unknown> {
    const [secret, now] = [randomBytes(32), Math.floor(Date.now() / 1000)];
    const header = base64url({ alg: "EdDSA", typ: "quorate-grant+jwt", kid: this.id });
    const claims = base64url({
      iss: account,
      dep: this.#deployment.id,
      home: HOME,
      act: ["read"],
      chats: [],
      nbf: now - 60,
      exp: now + 600,
      secret_sha256: createHash("sha256").update(secret).digest("hex"),
      // Only custodians use this key, and no chat is opened.
      secret_public: `ed25519:${randomBytes(32).toString("hex")}`,
    });
    const signature = sign(null, Buffer.from(`${header}.${claims}`), this.#pair.privateKey);
    const grant = `${header}.${claims}.${signature.toString("base64url")}`;
    const authorization = `Bearer ${grant}~${secret.toString("hex")}`;
    return request(`${this.#deployment.homeUrls[0]}/v1/chats`, { headers: { authorization } });
  }
}
