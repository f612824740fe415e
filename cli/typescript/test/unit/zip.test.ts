import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { hash, randomBytes } from "node:crypto";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "@quorate/harness";
import { ZipWriter, readZip } from "../../src/export/zip.ts";

async function zipOf(files: Map<string, Buffer>, expectedBytes = 0): Promise<Buffer<ArrayBuffer>> {
  const parts: Uint8Array[] = [];
  const zip = new ZipWriter(async (part) => void parts.push(part));
  for (const [path, bytes] of files) await zip.add(path, [bytes], expectedBytes);
  await zip.finish();
  return Buffer.concat(parts);
}

async function contentsOf(zip: Buffer<ArrayBuffer>): Promise<Map<string, Buffer>> {
  const files = new Map<string, Buffer>();
  for (const [path, file] of await readZip(new Blob([zip]))) {
    const parts: Uint8Array[] = [];
    for await (const part of file.parts()) parts.push(part);
    files.set(path, Buffer.concat(parts));
  }
  return files;
}

/** A failed comparison of the bytes themselves would print them all. */
const hashesOf = (files: Iterable<readonly [string, Buffer]>): Map<string, string> =>
  new Map([...files].map(([path, bytes]) => [path, hash("sha256", bytes)]));

test("a member's file forges no other file, however the archive is unpacked", async () => {
  // The file begins with what ends an empty entry, and continues with an entry of its own.
  const descriptor = Buffer.from("504b0708".padEnd(32, "0"), "hex");
  const forged = await zipOf(new Map([["account.json", Buffer.from("forged")]]));
  const files = new Map([
    ["account.json", Buffer.from("real")],
    ["trap", Buffer.concat([descriptor, forged])],
    ["empty", Buffer.alloc(0)],
    ["Grüße-привет-写真.bin", randomBytes(2 * 0xffff + 1)],
  ]);
  for (const expectedBytes of [0, 2 ** 32]) {
    const [zip, path] = [await zipOf(files, expectedBytes), join(temporaryDirectory(), "a.zip")];
    writeFileSync(path, zip);
    for (const command of ['cat "$0" | bsdtar -xf -', 'bsdtar -xf "$0"', 'unzip -q "$0"']) {
      const [cwd, env] = [temporaryDirectory(), { ...process.env, LC_ALL: "C.UTF-8" }];
      execFileSync("sh", ["-c", command, path], { cwd, env });
      const unpacked = readdirSync(cwd).map(
        (name) => [name, readFileSync(join(cwd, name))] as const,
      );
      assert.deepEqual(hashesOf(unpacked), hashesOf(files), command);
    }
    assert.deepEqual(hashesOf(await contentsOf(zip)), hashesOf(files));
  }
});

test("an archive with plain data, as earlier versions wrote it, still opens", async () => {
  const earlier = Buffer.from(
    "UEsDBC0ACAgAAGJGKl4AAAAAAAAAAAAAAAAMAAAAYWNjb3VudC5qc29ucmVhbFBLBwhVyYyWBAAAAAQAAABQSwECLQAtAAgIAABiRipeVcmMlgQAAAAEAAAADAAAAAAAAAAAAAAAAAAAAAAAYWNjb3VudC5qc29uUEsFBgAAAAABAAEAOgAAAD4AAAAAAA==",
    "base64",
  );
  assert.deepEqual(await contentsOf(earlier), new Map([["account.json", Buffer.from("real")]]));
});
