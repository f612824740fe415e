// Signs up and sends a message in the app at the given address, with the trial login.
// The test of the compose file runs this.

import { WAIT_MS, eventually } from "@quorate/harness";
import { launch } from "@quorate/harness/browser";
import { User } from "./user.ts";

const browser = await launch();
const page = await browser.newPage();
page.setDefaultTimeout(WAIT_MS);
await eventually(() => page.goto(process.argv[2]!));
const user = new User(page);
await user.press(/^Continue with/);
await page.locator("input[name=name]").fill("cem");
await page.keyboard.press("Enter");
await user.saveRecoveryCode();
await user.chooseName("cem", "Cem");
await user.press("New chat");
await user.fill("Group name", "Coffee");
await user.press("Create group");
await user.send("Milk?");
await user.row("Coffee").getByText("Milk?").waitFor();
await page.reload();
await user.message("Milk?").waitFor();
await browser.close();
