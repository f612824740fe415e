// The SDK against real processes. All tests share one deployment, because starting it is slow.

import { after, afterEach, before, describe } from "node:test";
import { WAIT_MS } from "@quorate/harness";
import { accounts } from "./deployment/accounts.ts";
import { attacks } from "./deployment/attacks.ts";
import { chats, faults } from "./deployment/chats.ts";
import { names } from "./deployment/names.ts";
import { programs } from "./deployment/programs.ts";
import { type Device, World } from "./deployment/world.ts";

describe("a deployment", { timeout: 10 * WAIT_MS }, () => {
  let shared: { world: World; ana: Device; bo: Device };
  before(async () => {
    const world = await World.start({ homeNodes: 3 });
    shared = { world, ana: await world.signUp("ana"), bo: await world.signUp("bo") };
  });
  afterEach(() => void (shared.ana.wire.intercept = undefined));
  after(() => shared.world.stop());

  for (const tests of [chats, accounts, attacks, programs, names, faults]) tests(() => shared);
});
