// Packs the SDK as a user does, and imports it in a program outside the repository.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { ROOT, temporaryDirectory } from "@quorate/harness";

it("gives a package that Node imports, with types and licences", () => {
  const sdk = join(ROOT, "cli/typescript");
  const app = temporaryDirectory();
  const manifest = readFileSync(join(sdk, "package.json"), "utf8");
  // The settings of the npm that runs this test would select the repository's folder.
  const env = Object.fromEntries(
    Object.entries(process.env).filter(
      ([name]) => !/^npm_config_.*(prefix|workspace)$/i.test(name),
    ),
  );
  const run = (cwd: string, program: string, ...args: string[]) =>
    execFileSync(program, args, { cwd, env, encoding: "utf8", stdio: "pipe" });

  run(sdk, "npm", "pack", "--pack-destination", app);
  assert.equal(readFileSync(join(sdk, "package.json"), "utf8"), manifest);

  const [archive] = readdirSync(app);
  writeFileSync(join(app, "package.json"), "{}");
  run(app, "npm", "install", "--prefer-offline", `./${archive}`);
  const program = 'console.log(typeof (await import("@quorate/sdk")).Quorate)';
  assert.equal(run(app, "node", "--input-type=module", "-e", program), "function\n");
  for (const file of ["lib/index.d.ts", "lib/node/index.d.ts", "LICENSE-MIT"]) {
    assert.ok(existsSync(join(app, "node_modules/@quorate/sdk/dist", file)), file);
  }
});
