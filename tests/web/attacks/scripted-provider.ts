// An OpenID provider that returns the token which a test dictates.

import { CLIENT, type Provider, listen } from "@quorate/harness";
import { type KeyObject, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { base64url } from "./device.ts";

export interface Claims {
  iss: string;
  sub: string;
  aud: string;
  nonce: string;
  iat: number;
  exp: number;
  auth_time: number;
}

export const newRsaKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 });

/** Makes a JWT with RS256. */
export function signToken(claims: object, key: KeyObject, header: object = {}): string {
  const signed = `${base64url({ alg: "RS256", kid: "1", ...header })}.${base64url(claims)}`;
  return `${signed}.${sign("sha256", Buffer.from(signed), key).toString("base64url")}`;
}

export interface ScriptedProvider extends Provider {
  key: ReturnType<typeof newRsaKey>;
  /** Makes the next ID token from the claims of a valid one. The subject is `login_hint`. */
  mint: (claims: Claims) => string;
  /** Its key set. */
  keys: object[];
  /** Further fields of its discovery document, and of its token endpoint's replies. */
  extra: object;
  /** Every code that its token endpoint was sent. */
  codes: string[];
  /** The `client_secret` in the body of the last request for a token. */
  postedSecret?: string | null;
}

export async function startScriptedProvider(name: string): Promise<ScriptedProvider> {
  const server = createServer();
  const issuer = `http://127.0.0.1:${await listen(server)}`;
  const key = newRsaKey();
  const provider: ScriptedProvider = {
    name,
    title: name,
    issuer,
    key,
    mint: (claims) => signToken(claims, key.privateKey),
    keys: [{ ...key.publicKey.export({ format: "jwk" }), kid: "1", use: "sig" }],
    extra: {},
    codes: [],
    close: () => server.close().closeAllConnections(),
  };
  const documents: Record<string, object> = {
    "/.well-known/openid-configuration": {
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      jwks_uri: `${issuer}/keys`,
      response_types_supported: ["code"],
      subject_types_supported: ["public"],
      // A service that believed this list would accept tokens that others can make.
      id_token_signing_alg_values_supported: ["RS256", "HS256", "none"],
    },
    "/keys": { keys: provider.keys },
  };
  const logins = new Map<string, URLSearchParams>();
  server.on("request", async (request, response) => {
    const { pathname, searchParams: query } = new URL(request.url!, issuer);
    if (pathname === "/authorize") {
      const code = randomUUID();
      logins.set(code, query);
      const answer = new URLSearchParams({ code, state: query.get("state")! });
      return response.writeHead(303, { location: `${query.get("redirect_uri")}?${answer}` }).end();
    }
    response.setHeader("content-type", "application/json");
    const reply = (fields?: object) =>
      response.end(JSON.stringify({ ...fields, ...provider.extra }));
    if (pathname !== "/token") return reply(documents[pathname]);
    const form = new URLSearchParams(await text(request));
    const code = form.get("code")!;
    provider.postedSecret = form.get("client_secret");
    provider.codes.push(code);
    const [login, now] = [logins.get(code), Math.floor(Date.now() / 1000)];
    const id_token = provider.mint({
      iss: issuer,
      sub: login?.get("login_hint") ?? "",
      aud: CLIENT.id,
      nonce: login?.get("nonce") ?? "",
      iat: now,
      exp: now + 600,
      auth_time: now,
    });
    return reply({ access_token: "unused", token_type: "Bearer", id_token });
  });
  return provider;
}
