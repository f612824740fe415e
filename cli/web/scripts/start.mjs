// Installs the packages of the lock file if they are missing or older than it, and starts the trial server.

import { execSync } from "node:child_process";
import { statSync } from "node:fs";

const root = new URL("../../../", import.meta.url);
const changedMs = (path) => statSync(new URL(path, root), { throwIfNoEntry: false })?.mtimeMs ?? 0;

if (changedMs("node_modules/.package-lock.json") < changedMs("package-lock.json")) {
  // `npm --prefix` passes its settings on, which would make this npm look for the lock file in the wrong folder.
  const env = Object.fromEntries(
    Object.entries(process.env).filter(([name]) => !/^npm_config_.*prefix$/i.test(name)),
  );
  // Unlike `npm ci`, this keeps the installed packages if the registry does not answer.
  execSync("npm install --no-save --prefer-offline", { cwd: root, env, stdio: "inherit" });
}
await (await import("./serve.mjs")).main();
