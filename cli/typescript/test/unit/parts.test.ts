import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { chmodSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import { codec, hex, utf8 } from "../../src/core/bytes.ts";
import { generateKey, verify } from "../../src/core/statement.ts";
import { clean } from "../../src/core/text.ts";
import { fileStore } from "../../src/node/index.ts";

test("integers have their shortest encoding", () => {
  const encoded = [250, 251, 300, 65_536, 2 ** 32].map((n) => hex(codec.integer(n)));
  assert.deepEqual(encoded, ["fa", "fbfb00", "fb2c01", "fc00000100", "fd0000000001000000"]);
});

test("a device key cannot be exported", async () => {
  await assert.rejects(crypto.subtle.exportKey("pkcs8", (await generateKey()).privateKey));
});

test("names lose what hides or reorders text", () => {
  assert.equal(clean(" a\u202egnp.exe\n\u200b b\u3164 "), "agnp.exe b");
  assert.equal(clean("👩\u200d💻"), "👩\u200d💻");
  assert.equal(clean("x".repeat(1 << 20)).length, 128);
});

test("a file store keeps keys private, and takes over the lock of a dead process", async (t) => {
  const dir = mkdtempSync(join(tmpdir(), "quorate-sdk-"));
  t.after(() => rmSync(dir, { recursive: true }));
  const { publicKey } = await fileStore(dir).createKey("../key");
  const store = fileStore(dir);
  const signature = hex(await (await store.getKey("../key"))!.sign(utf8("x")));
  assert.ok(await verify(publicKey, utf8("x"), signature));
  const file = join(dir, readdirSync(dir)[0]!);
  assert.equal(statSync(file).mode & 0o777, 0o600);
  chmodSync(file, 0o644);
  await assert.rejects(store.getKey("../key"), { code: "store_permissions" });

  writeFileSync(join(dir, "n.quorate.json.lock"), String(spawnSync("true").pid));
  const count = () =>
    store.lock("n", async () => store.set("n", Number((await store.get("n")) ?? 0) + 1));
  await Promise.all([count(), count(), count()]);
  assert.equal(await store.get("n"), 3);
  writeFileSync(join(dir, "notes.txt"), "");
  await store.clear();
  assert.deepEqual(readdirSync(dir), ["notes.txt"]);
});

test("a browser loads 62 kB of the SDK, and exports, reports and excerpts only when they are used", async (t) => {
  const { outputFiles, metafile } = await build({
    absWorkingDir: join(import.meta.dirname, "../.."),
    entryPoints: ["src/index.ts"],
    outdir: "out",
    bundle: true,
    splitting: true,
    minify: true,
    format: "esm",
    metafile: true,
    write: false,
  });
  const loaded = new Set(["out/index.js"]);
  for (const name of loaded) {
    for (const { path, kind } of metafile.outputs[name]!.imports)
      if (kind === "import-statement") loaded.add(path);
  }
  let length = 0;
  for (const [name, { inputs }] of Object.entries(metafile.outputs)) {
    const { contents } = outputFiles.find(({ path }) => path.endsWith(name))!;
    if (loaded.has(name)) length += gzipSync(contents).length;
    else
      for (const input in inputs)
        assert.match(input, /^src\/(export\/|chats\/report\.ts|core\/words\.ts)/);
  }
  t.diagnostic(`${length} bytes with gzip`);
  assert.ok(length <= 62_000);
});
