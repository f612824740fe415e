// The chat app with two dialogues of the same two people, in Chromium.

import { eventually } from "@quorate/harness";
import { launch, startSite } from "@quorate/harness/browser";
import assert from "node:assert/strict";
import { it } from "node:test";
import { signUpProgram } from "./program.ts";
import { User } from "./user.ts";

it("the later of two dialogues shows its messages, and leads to the earlier one", async (t) => {
  const [site, browser] = await Promise.all([startSite(), launch()]);
  t.after(() => Promise.all([browser.close(), site.stop()]));
  const { session: bo } = await signUpProgram(site, "bo");
  t.after(() => bo.close());
  const anna = await User.open(browser, site);
  await anna.signUp("anna", "Anna Keller");
  const { account } = await eventually(() => bo.find("@anna"));

  await site.deployment.quorate("login", "--name", "cy");
  const cy = (...args: string[]) => site.deployment.json("--identity", "cy", ...args);
  // With a key, the command line does not look for a dialogue, like a client that looked too early.
  const begin = async (key: string): Promise<string> => {
    const { id } = await cy("chat", "create", "--with", account, "--key", key);
    await cy("message", "send", id, `In the ${key} one`);
    return id;
  };
  const [earlier, later] = [await begin("earlier"), await begin("later")];

  await anna.page.evaluate(`location.hash = "#/chat/${later}"`);
  await anna.message("In the later one").waitFor();
  await anna.press("Accept");
  await anna.press("Continue there");
  await anna.message("In the earlier one").waitFor();
  await anna.send("Only here");
  await eventually(async () => (await cy("chat", "show", earlier)).messages === 2);
  assert.equal(await anna.get("button", "Accept").count(), 0);
});
