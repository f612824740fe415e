// An authority's sign-in service: the real `quorate identity serve`.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { stringify } from "smol-toml";
import { AUTHORITIES, type Deployment } from "./deployment.ts";
import { Process, freePort, program } from "./process.ts";

/** The client id and the secret that every test provider knows. */
export const CLIENT = { id: "quorate", secret: "a secret that only tests use" };

export interface ServiceOptions {
  /** The first of `AUTHORITIES` by default. */
  authority?: string;
  /** The addresses to which a login may return. */
  apps?: string[];
  /** The redirect URI of each is `URL/callback/NAME`. Without any, the trial login is on. */
  providers?: { name: string; title: string; issuer: string; settings?: object }[];
  /** A free one by default. */
  port?: number;
  /** Further settings. They replace the harness's, whose limits no test reaches. */
  settings?: object;
}

export interface SignInService {
  url: string;
  authority: string;
  /** The address of `/metrics`. */
  metricsUrl: string;
  process: Process;
}

/** Starts a service, and adds it to the deployment's trust file. Stop it with `process.kill()`. */
export async function startService(
  deployment: Deployment,
  options: ServiceOptions = {},
): Promise<SignInService> {
  const { authority = AUTHORITIES[0], apps = [], providers = [] } = options;
  const listen = `127.0.0.1:${options.port ?? (await freePort())}`;
  const metrics = `127.0.0.1:${await freePort()}`;
  const url = `http://${listen}`;
  const dir = join(deployment.dir, authority);
  const [config, secret] = [join(dir, "test.toml"), join(dir, "test.secret")];
  writeFileSync(secret, CLIENT.secret, { mode: 0o600 });
  const provider = providers.map(({ name, title, issuer, settings }) => {
    return { name, title, issuer, client_id: CLIENT.id, client_secret_file: secret, ...settings };
  });
  const limits = Object.fromEntries(LIMITS.map((name) => [name, 100_000]));
  const trial = providers.length === 0;
  writeFileSync(
    config,
    stringify({ url, listen, metrics, apps, trial, provider, limits, ...options.settings }),
  );
  const serve = ["identity", "serve", "--authority", dir, "--config", config];
  const process = new Process(
    [program("quorate"), "--deployment", deployment.dir, ...serve],
    join(deployment.dir, `${authority}.log`),
    { QUORATE_LOG: globalThis.process.env.QUORATE_LOG ?? "warn" },
  );
  await process.ready(`${url}/v1/service`);
  await deployment.announceSignIn(authority, url);
  return { url, authority, metricsUrl: `http://${metrics}/metrics`, process };
}

const LIMITS = [
  "address_per_minute",
  "logins_per_hour",
  "accounts_per_hour",
  "changes_per_hour",
  "lookups_per_minute",
];
