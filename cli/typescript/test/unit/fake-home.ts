// A home that answers whatever a test wants, and custodians whose keys the test has.

import { FORMAT, IDENTITY, type Identity } from "../../src/accounts/deployment.ts";
import { hex, utf8 } from "../../src/core/bytes.ts";
import { restrictionsHash, restrictionsShape } from "../../src/core/restrictions.ts";
import { canonical as spell } from "../../src/core/payload.ts";
import { chatId, keyFromSeed } from "../../src/core/statement.ts";
import { abortable } from "../../src/core/tasks.ts";
import { type Chain, type Tip, readTrust, tipBytes } from "../../src/core/trust.ts";
import { Quorate, memoryStore } from "../../src/index.ts";

export const DEPLOYMENT = "de".repeat(16);
export const [ACCOUNT, OTHER] = ["ac".repeat(32), "0e".repeat(32)];

/** Returns the fields of a row that follow from a chat's genesis. */
export function chatAt(home: string, kind?: unknown, creator = ACCOUNT, requires: string[] = []) {
  const genesis = spell({ genesis: { home, creator, kind: kind ?? "group", requires } });
  return { chat: chatId(genesis), genesis };
}
export const CHAT = chatAt("ae").chat;
export const NAMES = ["ch", "is", "sg"];

export const canonical = (threshold: number, names: string[]) =>
  `01010${threshold}0${names.length}${names.map((name) => `0002${hex(utf8(name))}${hex(utf8(name)).repeat(16)}`).join("")}`;
export const logKey = (name: string) => keyFromSeed(utf8(name.repeat(16)));

const company = (name: string) => ({ name, entity: `${name} Ltd`, jurisdiction: name });
async function custodian(name: string) {
  const log_key = (await logKey(name)).publicKey;
  const identity_key = (await logKey(name.toUpperCase())).publicKey;
  const keys = { log_key, witness_key: log_key, identity_key };
  const revisions = { descriptor_revision: 1, charter_revision: 0 };
  const period = { custodian: name, number: 1, ...keys, until_ms: 2 ** 50, ...revisions };
  return {
    ...company(name),
    identity_key,
    founding_key: log_key,
    period,
    endorses: true,
    lost: false,
  };
}
export const NO_NEWS = { revisions: [], next: null, periods: [], ends: [] };
export const trustFile = {
  format: 1,
  deployment: DEPLOYMENT,
  homes: [{ ...company("ae"), urls: ["https://one.test", "https://two.test"] }],
  charter: { revision: 1, hash: "01".repeat(32), ancestors: [] as string[] },
  level: 3,
  custodians: await Promise.all([...NAMES, "nz"].map(custodian)),
  policies: [{ canonical: canonical(2, NAMES), text: "any 2 of ch, is, sg" }],
  authorities: [{ ...company("id-ee"), sign_in_urls: ["https://id.test"] }],
};
/** The account's home `ae`, and `us` at the host `us.test`. */
export const twoHomes = {
  ...trustFile,
  homes: [
    { ...company("ae"), urls: ["https://one.test"] },
    { ...company("us"), urls: ["https://us.test"] },
  ],
};
export const trust = readTrust(trustFile);

export function acks(
  chain: Chain,
  tip: Tip & { challenge?: string | undefined },
  names = NAMES,
  restrictions = "00".repeat(32),
  signed_ms = 0,
) {
  const sign = async (custodian: string) => {
    const ack = {
      custodian,
      challenge: undefined,
      ...tip,
      restrictions,
      entry: 7,
      time_ms: 9,
      signed_ms,
    };
    return {
      ...ack,
      signature: hex(await (await logKey(custodian)).sign(tipBytes(DEPLOYMENT, chain, ack))),
    };
  };
  return Promise.all(names.map(sign));
}

/** Returns the signed tips and the views of a reply with an account's chain. `sets` is by custodian. */
export async function accountViews(
  account: string,
  tip: Tip,
  sets: Record<string, object> = {},
  signedMs = Date.now(),
) {
  const [signed, custodians] = [[] as object[], {} as Record<string, any>];
  for (const name of NAMES) {
    const restrictions = { revoked: {}, vetoed: [], keeps_unknown: [], ...sets[name] };
    const hash = restrictionsHash(restrictionsShape(restrictions, name));
    signed.push(...(await acks({ account }, tip, [name], hash, signedMs)));
    custodians[name] = { restrictions, announced: [] };
  }
  return { acks: signed, custodians };
}

export const problem = (status: number, code: string, more = {}, headers = {}) =>
  Response.json({ code, detail: code, outcome: "not_done", ...more }, { status, headers });

export const events = (...all: object[]) =>
  new Response(all.map((event) => `data: ${JSON.stringify(event)}\n\n`).join(""));

export const row = (fields = {}) => ({
  ...chatAt("ae"),
  kind: "group",
  partner_left: false,
  role: "member",
  banned: false,
  position: "1.0.0.00000000",
  profile_revision: 0,
  mark: 0,
  partner_mark: 0,
  first: 1,
  last: 1,
  last_ms: 1,
  ...fields,
});
export const OPENED = { event: "opened", restored_ms: 0 };
export const inbox = (...rows: object[]) =>
  events(OPENED, ...rows.map((row) => ({ event: "chat", row })), { event: "synced" });

export const stored = (fields = {}) => ({
  id: 1,
  revision: 0,
  sent_ms: 1,
  account: ACCOUNT,
  epoch: 0,
  content: { text: "x" },
  ...fields,
});

export interface Asked {
  method: string;
  host: string;
  path: string;
  query: URLSearchParams;
  body: any;
  grant: any;
}

/** Opens a session at a home that `answer` plays. An answer that is no `Response` is sent as JSON. */
export async function sessionAt(
  answer: (request: Asked) => unknown,
  account = ACCOUNT,
  store = memoryStore(),
  trust: object = trustFile,
) {
  const asked: Asked[] = [];
  if (!(await store.getKey("key"))) await store.createKey("key");
  await store.set(IDENTITY, {
    format: FORMAT,
    account,
    home: "ae",
    keyName: "key",
    expiresMs: Date.now() + 2 ** 31,
  } satisfies Identity);
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const { host, pathname: path, searchParams: query } = new URL(String(url));
    if (path === "/v1/trust") return Response.json(NO_NEWS);
    if (trust === trustFile && path === `/v1/chats/${CHAT}/head` && query.size === 0)
      return Response.json(chatAt("ae"));
    const claims = new Headers(init?.headers).get("authorization")?.split(".")[1];
    const grant = claims && JSON.parse(Buffer.from(claims, "base64url").toString());
    const request = {
      method: init?.method ?? "GET",
      host,
      path,
      query,
      grant,
      body: typeof init?.body === "string" && JSON.parse(init.body),
    };
    asked.push(request);
    const reply = await abortable(Promise.resolve(answer(request)), init?.signal ?? undefined);
    return reply instanceof Response ? reply : Response.json(reply);
  };
  const q = await Quorate.connect("https://one.test", { trust, store, fetch });
  return { me: (await q.resume())!, asked };
}
