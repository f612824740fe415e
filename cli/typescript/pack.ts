// Runs before and after `npm pack`.
//
// In the repository, the SDK exports its TypeScript sources, so nothing has to be built first.
// Node does not run TypeScript from node_modules, so the package exports compiled files instead.

import { execFileSync } from "node:child_process";
import { copyFileSync, readFileSync, rmSync, writeFileSync } from "node:fs";

function rewriteExports(from: RegExp, to: string): void {
  writeFileSync("package.json", readFileSync("package.json", "utf8").replace(from, to));
}

process.chdir(import.meta.dirname);
if (process.argv[2] === "before") {
  rmSync("dist", { recursive: true, force: true });
  execFileSync("tsc", ["--project", "tsconfig.pack.json"], { stdio: "inherit" });
  for (const name of ["LICENSE-APACHE", "LICENSE-MIT"]) {
    copyFileSync(`../../${name}`, `dist/${name}`);
  }
  rewriteExports(/"\.\/src\/(.*)\.ts"/g, '"./dist/lib/$1.js"');
} else {
  rewriteExports(/"\.\/dist\/lib\/(.*)\.js"/g, '"./src/$1.ts"');
}
