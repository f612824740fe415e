// Debian's OpenID providers, each on a free port and with its data in a temporary directory.

import { CLIENT, Process, freePort, temporaryDirectory } from "@quorate/harness";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

/** Where `unpack.sh` has put the packages. */
const PACKAGES = process.env.QUORATE_PROVIDERS ?? "/opt/openid-providers";
const LIBRARIES = readdirSync(`${PACKAGES}/usr/lib`)
  .filter((name) => name.includes("-linux-"))
  .map((name) => `${PACKAGES}/usr/lib/${name}`)[0]!;

export interface Person {
  username: string;
  password: string;
  name: string;
}

export interface DebianProvider {
  issuer: string;
  process: Process;
  /** A member of a group, and somebody who is not. */
  member: Person;
  outsider: Person;
  /** The value of the claim `groups` that only `member` has. */
  group: string;
  /** Opens a login page, and enters a password. Returns where the provider sends the browser. */
  logIn(url: string, person: Person): Promise<URL>;
}

/** Keeps cookies, and follows no redirect. */
class Session {
  readonly #cookies = new Map<string, string>();

  async request(url: string | URL, method = "GET", body?: object): Promise<Response> {
    const isJson = body !== undefined && !(body instanceof URLSearchParams);
    const response = await fetch(url, {
      method,
      redirect: "manual",
      headers: {
        accept: "text/html",
        cookie: [...this.#cookies.values()].join("; "),
        ...(isJson && { "content-type": "application/json" }),
      },
      body: isJson ? JSON.stringify(body) : ((body as URLSearchParams) ?? null),
    });
    for (const line of response.headers.getSetCookie()) {
      this.#cookies.set(line.split("=")[0]!, line.split(";")[0]!);
    }
    if (response.status >= 400) {
      throw new Error(`${url} answered ${response.status}: ${await response.text()}`);
    }
    return response;
  }
}

function locationOf(response: Response): URL {
  const location = response.headers.get("location");
  assert(location, `${response.url} does not redirect`);
  return new URL(location, response.url);
}

const newRsaPem = () =>
  generateKeyPairSync("rsa", {
    modulusLength: 2048,
    privateKeyEncoding: { type: "pkcs1", format: "pem" },
    publicKeyEncoding: { type: "spki", format: "pem" },
  });

/** Starts LemonLDAP::NG with the package's own settings, and its accounts for demonstrations. */
export async function startLemonLdap(redirectUri: string): Promise<DebianProvider> {
  const [dir, port, key] = [temporaryDirectory(), await freePort(), newRsaPem()];
  const origin = `http://127.0.0.1:${port}`;
  const read = (path: string) =>
    readFileSync(join(PACKAGES, path), "utf8")
      .replaceAll("/var/lib/lemonldap-ng", dir)
      .replaceAll("/usr/share/lemonldap-ng", `${PACKAGES}/usr/share/lemonldap-ng`);
  for (const name of ["conf", "cache", "notifications", "sessions/lock", "psessions/lock"]) {
    mkdirSync(join(dir, name), { recursive: true });
  }
  const settings = {
    ...JSON.parse(read("var/lib/lemonldap-ng/conf/lmConf-1.json")),
    portal: `${origin}/`,
    domain: "127.0.0.1",
    // This form would need a mail library.
    portalDisplayRegister: 0,
    registerDB: "Null",
    issuerDBOpenIDConnectActivation: 1,
    oidcServicePrivateKeySig: key.privateKey,
    oidcServicePublicKeySig: key.publicKey,
    oidcRPMetaDataOptions: {
      quorate: {
        oidcRPMetaDataOptionsClientID: CLIENT.id,
        oidcRPMetaDataOptionsClientSecret: CLIENT.secret,
        oidcRPMetaDataOptionsRedirectUris: redirectUri,
        oidcRPMetaDataOptionsIDTokenSignAlg: "RS256",
        oidcRPMetaDataOptionsIDTokenForceClaims: 1,
        oidcRPMetaDataOptionsRequirePKCE: 1,
        oidcRPMetaDataOptionsBypassConsent: 1,
      },
    },
    oidcRPMetaDataExportedVars: {
      // The standard wants one address, and no list.
      quorate: {
        preferred_username: "uid",
        name: "cn",
        groups: "groups",
        email: "mail;string;always",
      },
    },
  };
  writeFileSync(join(dir, "conf/lmConf-1.json"), JSON.stringify(settings));
  const ini = join(dir, "lemonldap-ng.ini");
  writeFileSync(ini, read("etc/lemonldap-ng/lemonldap-ng.ini"));
  const portal = `${PACKAGES}/usr/share/lemonldap-ng/portal/htdocs/index.psgi`;
  const process = new Process(
    [
      "perl",
      "-MPlack::Runner",
      "-e",
      "Plack::Runner->run(@ARGV)",
      "--",
      "-E",
      "deployment",
      "--listen",
      `127.0.0.1:${port}`,
      portal,
    ],
    join(dir, "log"),
    {
      PERL5LIB: `${PACKAGES}/usr/share/perl5:${LIBRARIES}/perl5/5.36`,
      LD_LIBRARY_PATH: LIBRARIES,
      LLNG_DEFAULTCONFFILE: ini,
      LLNG_DEFAULTLOGGER: "Lemonldap::NG::Common::Logger::Std",
    },
  );
  await process.ready(`${origin}/.well-known/openid-configuration`);
  return {
    issuer: `${origin}/`,
    process,
    member: { username: "dwho", password: "dwho", name: "Doctor Who" },
    outsider: { username: "rtyler", password: "rtyler", name: "Rose Tyler" },
    group: "timelords",
    async logIn(url, { username, password }) {
      const session = new Session();
      const page = await (await session.request(url)).text();
      const token = /name="token" value="(.*?)"/.exec(page)?.[1];
      assert(token, page);
      const form = new URLSearchParams({ user: username, password, token });
      return locationOf(await session.request(url, "POST", form));
    },
  };
}

/** Starts Glewlwyd with the package's own settings, and sets it up as its admin pages do. */
export async function startGlewlwyd(redirectUri: string): Promise<DebianProvider> {
  const [dir, port, key] = [temporaryDirectory(), await freePort(), newRsaPem()];
  const origin = `http://127.0.0.1:${port}`;
  const [api, database, config] = [`${origin}/api`, join(dir, "db"), join(dir, "conf")];
  const read = (path: string) => readFileSync(join(PACKAGES, "usr/share", path), "utf8");
  const input = read("dbconfig-common/data/glewlwyd/install/sqlite3");
  execFileSync("sqlite3", ["-cmd", "PRAGMA synchronous = OFF", database], { input });
  writeFileSync(
    config,
    read("glewlwyd/templates/glewlwyd-debian.conf.properties")
      .replace(/^port=.*/m, `port=${port}\nbind_address="127.0.0.1"`)
      .replace(/^log_mode=.*/m, 'log_mode="console"')
      .replace(/^@include.*/m, `database = { type = "sqlite3"; path = "${database}"; };`)
      .replace("_G_EXTRNAL_URL_", origin)
      .replaceAll("/usr/lib/glewlwyd", `${PACKAGES}/usr/lib/glewlwyd`),
  );
  const process = new Process(
    [`${PACKAGES}/usr/bin/glewlwyd`, `--config-file=${config}`],
    join(dir, "log"),
    { LD_LIBRARY_PATH: LIBRARIES },
  );
  await process.ready(`${origin}/config`);

  const admin = new Session();
  const add = (path: string, body: object) => admin.request(`${api}/${path}/`, "POST", body);
  const issuer = `${api}/oidc`;
  await add("auth", { username: "admin", password: "password" });
  await add("mod/plugin", {
    module: "oidc",
    name: "oidc",
    display_name: "OpenID Connect",
    parameters: {
      iss: issuer,
      "jwt-type": "rsa",
      "jwt-key-size": "256",
      key: key.privateKey,
      cert: key.publicKey,
      "jwks-show": true,
      "auth-type-code-enabled": true,
      "pkce-allowed": true,
      "allowed-scope": ["openid"],
      "name-claim": "mandatory",
      claims: [
        {
          name: "preferred_username",
          "user-property": "username",
          type: "string",
          mandatory: true,
        },
        { name: "groups", "user-property": "scope", type: "string", mandatory: true },
      ],
    },
  });
  await add("client", {
    client_id: CLIENT.id,
    confidential: true,
    client_secret: CLIENT.secret,
    redirect_uri: [redirectUri],
    authorization_type: ["code"],
    token_endpoint_auth_method: ["client_secret_post"],
    scope: [],
  });
  const member = { username: "anna", password: "anna's password", name: "Anna Müller" };
  const outsider = { username: "bo", password: "bo's password", name: "Bo Lind" };
  await add("scope", { name: "staff" });
  await add("user", { ...member, scope: ["openid", "g_profile", "staff"] });
  await add("user", { ...outsider, scope: ["openid", "g_profile"] });
  return {
    issuer,
    process,
    member,
    outsider,
    group: "staff",
    // The login page is a script that makes these requests.
    async logIn(url, { username, password }) {
      const session = new Session();
      const page = locationOf(await session.request(url)).searchParams;
      await session.request(`${api}/auth/`, "POST", { username, password });
      await session.request(`${api}/auth/grant/${CLIENT.id}`, "PUT", { scope: page.get("scope") });
      return locationOf(await session.request(`${page.get("callback_url")}&g_continue`));
    },
  };
}
