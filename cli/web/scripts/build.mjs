// Builds the app into `dist`. The same sources and lock file give the same bytes, on any machine and in any folder.

import { createHash } from "node:crypto";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import * as esbuild from "esbuild";
import { PAGE_POLICY } from "./policy.mjs";

const MAX_COMPRESSED_BYTES = 200_000;
const root = fileURLToPath(new URL("..", import.meta.url));

/** Collects the licences of the bundled packages, which require that copies carry them. */
async function licences(inputs) {
  const folders = inputs.flatMap(
    (path) => path.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? [],
  );
  const texts = [...new Set(folders)].sort().map(async (folder) => {
    const text = await readFile(join(root, folder, "LICENSE"), "utf8");
    return `##### ${folder.split("node_modules/").at(-1)}\n\n${text}\n`;
  });
  return Buffer.from((await Promise.all(texts)).join(""));
}

/** Returns the contents of the app's files by name. */
export async function build() {
  const { outputFiles, metafile } = await esbuild.build({
    absWorkingDir: root,
    entryPoints: [
      { in: "src/main.tsx", out: "app" },
      { in: "src/styles/app.css", out: "app" },
    ],
    outdir: "dist",
    write: false,
    metafile: true,
    bundle: true,
    minify: true,
    format: "esm",
    // The first versions with both Ed25519 in WebCrypto and `JSON.rawJSON`.
    target: ["chrome137", "firefox135", "safari18.4"],
  });
  const files = new Map(
    outputFiles.map(({ path, contents }) => [path.split(/[/\\]/).at(-1), contents]),
  );
  for (const name of await readdir(join(root, "public")))
    files.set(name, await readFile(join(root, "public", name)));
  files.set(
    "index.html",
    Buffer.from(String(files.get("index.html")).replace("POLICY", PAGE_POLICY)),
  );
  files.set("third-party.txt", await licences(Object.keys(metafile.inputs)));
  const sha256 = (name) => createHash("sha256").update(files.get(name)).digest("hex");
  const sums = [...files.keys()].sort().map((name) => `${sha256(name)}  ${name}\n`);
  return files.set("SHA256SUMS", Buffer.from(sums.join("")));
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const files = await build();
  const compressed = [...files.values()].reduce(
    (sum, contents) => sum + gzipSync(contents).length,
    0,
  );
  if (compressed > MAX_COMPRESSED_BYTES)
    throw new Error(
      `the app has ${compressed} bytes with gzip; the limit is ${MAX_COMPRESSED_BYTES}`,
    );
  await rm(join(root, "dist"), { recursive: true, force: true });
  await mkdir(join(root, "dist"));
  for (const [name, contents] of files) await writeFile(join(root, "dist", name), contents);
  console.log(`Built ${join(root, "dist")}: ${(compressed / 1000).toFixed(1)} kB with gzip`);
}
