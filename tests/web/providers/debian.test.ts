// Logins through the real sign-in service at providers from Debian. Run `unpack.sh` first.

import {
  Deployment,
  type SignInService,
  eventually,
  freePort,
  startService,
} from "@quorate/harness";
import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { APP, Device, ticketOf } from "../attacks/device.ts";
import { type DebianProvider, type Person, startGlewlwyd, startLemonLdap } from "./debian.ts";

/** Each with the settings that docs/operations/sign-in.md gives for it. */
const PROVIDERS = [
  {
    name: "lemonldap",
    start: startLemonLdap,
    settings: { client_secret_post: true, scopes: ["profile"] },
  },
  {
    name: "glewlwyd",
    start: startGlewlwyd,
    settings: { client_secret_post: true, require_auth_time: false },
  },
];

let deployment: Deployment;

describe("providers from Debian", () => {
  before(async () => {
    deployment = await Deployment.start();
  });

  after(() => deployment?.stop());

  for (const { name, start, settings } of PROVIDERS) {
    describe(name, () => {
      let provider: DebianProvider, service: SignInService, port: number;

      /** A new service logs its first failure; later ones only after some seconds. */
      async function serve(changes: object = {}) {
        await service?.process.kill();
        const all = { ...settings, require: { groups: [provider.group] }, ...changes };
        const providers = [{ name, title: name, issuer: provider.issuer, settings: all }];
        service = await startService(deployment, { apps: [APP], providers, port });
      }

      function logged(claim: string) {
        return eventually(() => new RegExp(`${name}.*${claim}`).test(service.process.output()));
      }

      async function deliver(device: Device, callback: URL) {
        const response = await fetch(callback, { redirect: "manual" });
        const ticket = ticketOf(new URL(response.headers.get("location")!));
        return device.call(service, { redeem: { ticket } });
      }

      async function logIn(person: Person, device = new Device(deployment)) {
        return deliver(device, await provider.logIn(await device.start(service, name), person));
      }

      before(async () => {
        port = await freePort();
        provider = await start(`http://127.0.0.1:${port}/callback/${name}`);
      });

      after(() => Promise.all([service?.process.kill(), provider?.process.kill()]));

      it("signs a member up, and finds the account at the next login", async () => {
        await serve();
        const [device, { member }] = [new Device(deployment), provider];
        const { proof, suggested } = await logIn(member, device);
        assert.deepEqual(suggested, { username: member.username, display_name: member.name });
        const account = await device.signUp(service, proof, new Device(deployment));
        assert.equal((await logIn(member)).account, account);
      });

      it("refuses an outsider, and logs the claim", async () => {
        await serve();
        await assert.rejects(logIn(provider.outsider), { message: "not_allowed" });
        await logged("groups");
      });

      it("accepts a code once", async () => {
        await serve();
        const device = new Device(deployment);
        const callback = await provider.logIn(await device.start(service, name), provider.member);
        await deliver(device, callback);
        await assert.rejects(deliver(device, callback), { message: "token" });
      });

      if (name !== "glewlwyd") return;
      it("fails without require_auth_time = false, and logs the claim", async () => {
        await serve({ require_auth_time: true });
        await assert.rejects(logIn(provider.member), { message: "stale" });
        await logged("auth_time");
      });
    });
  }
});
