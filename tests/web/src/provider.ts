// A real OpenID provider, the package `oidc-provider`, with a login page that believes any name.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import OidcProvider from "oidc-provider";
import { listen } from "./process.ts";
import { CLIENT } from "./service.ts";

// The package's own pages load a font from a third party.
const LOGIN_PAGE = `<!doctype html><html lang="en"><title>Log in</title><link rel="icon" href="data:,">
<form method="post"><label>Name <input name="name"></label><button>Log in</button></form>`;

export interface Provider {
  name: string;
  title: string;
  issuer: string;
  close(): void;
}

/** Starts a provider for the sign-in services at `serviceUrls`. */
export async function startProvider(name: string, serviceUrls: string[]): Promise<Provider> {
  const server = createServer();
  const issuer = `http://127.0.0.1:${await listen(server)}`;
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
  const provider = new OidcProvider(issuer, {
    clients: [
      {
        client_id: CLIENT.id,
        client_secret: CLIENT.secret,
        redirect_uris: serviceUrls.map((url) => `${url}/callback/${name}`),
      },
    ],
    jwks: { keys: [key.export({ format: "jwk" })] },
    // Cookies ignore the port, and all test providers have one host.
    cookies: { keys: [randomUUID()], names: { session: `session-${name}` } },
    claims: { openid: ["sub"], profile: ["preferred_username"] },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    features: { devInteractions: { enabled: false } },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: sub }) }),
    async loadExistingGrant({ oidc }) {
      const grant = new provider.Grant({ clientId: CLIENT.id, accountId: oidc.session?.accountId });
      grant.addOIDCScope("openid profile");
      await grant.save();
      return grant;
    },
    renderError(context, error) {
      context.body = error;
    },
  });
  const handle = provider.callback();
  server.on("request", async (request, response) => {
    if (!request.url?.startsWith("/interaction/")) return handle(request, response);
    if (request.method !== "POST") {
      return response.setHeader("content-type", "text/html").end(LOGIN_PAGE);
    }
    const accountId = new URLSearchParams(await text(request)).get("name") ?? "";
    await provider.interactionFinished(request, response, { login: { accountId } });
  });
  const title = name.charAt(0).toUpperCase() + name.slice(1);
  return { name, title, issuer, close: () => server.close().closeAllConnections() };
}

/**
 * Logs in without a browser, at a test provider or with the trial login. Returns the last address.
 *
 * It follows redirects, but requests no address for which `stopAt` is true.
 */
export async function logIn(
  url: string,
  name: string,
  stopAt: (url: URL) => boolean = (url) => url.hash !== "",
): Promise<URL> {
  const cookies = new Map<string, string>();
  for (let at = new URL(url); ;) {
    if (stopAt(at)) return at;
    const isForm = at.pathname === "/trial" || at.pathname.startsWith("/interaction/");
    const form = new URLSearchParams({ name, state: at.searchParams.get("state") ?? "" });
    const response = await fetch(at, {
      redirect: "manual",
      headers: { cookie: [...cookies.values()].join("; ") },
      ...(isForm && { method: "POST", body: form }),
    });
    for (const line of response.headers.getSetCookie()) {
      cookies.set(line.split("=")[0]!, line.split(";")[0]!);
    }
    const [body, next] = [await response.text(), response.headers.get("location")];
    if (response.status >= 400) throw new Error(`${at} answered ${response.status}: ${body}`);
    if (next === null) return at;
    at = new URL(next, at);
  }
}
