// Compiles the SDK to JavaScript with types, and packs it into dist/ for `npm install FILE`.

import { execFileSync } from "node:child_process";
import { copyFileSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const run = (program, ...args) => execFileSync(program, args, { stdio: "inherit" });

process.chdir(import.meta.dirname);
rmSync("dist", { recursive: true, force: true });
run("tsc", "--project", "tsconfig.pack.json");
const { scripts, devDependencies, ...manifest } = JSON.parse(readFileSync("package.json", "utf8"));
const compiled = JSON.stringify(manifest, null, 2).replace(/\.\/src\/(.*)\.ts"/g, './$1.js"');
writeFileSync("dist/package.json", compiled);
for (const path of ["README.md", "../../LICENSE-APACHE", "../../LICENSE-MIT"]) {
  copyFileSync(path, `dist/${path.split("/").pop()}`);
}
run("npm", "pack", "./dist", "--pack-destination", "dist", "--loglevel", "warn");
