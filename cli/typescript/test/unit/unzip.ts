import assert from "node:assert/strict";
import { crc32, inflateRawSync } from "node:zlib";
import type { ExportOptions, Session } from "../../src/index.ts";

/** Reads a small archive by its central directory, and checks each file. */
export function unzip(zip: Buffer): Map<string, Buffer> {
  const [files, end] = [new Map<string, Buffer>(), zip.length - 22];
  assert.equal(zip.readUInt32LE(end), 0x06054b50);
  for (let at = zip.readUInt32LE(end + 16); at < end;) {
    const [nameLength, header] = [zip.readUInt16LE(at + 28), zip.readUInt32LE(at + 42)];
    const start = header + 30 + zip.readUInt16LE(header + 26);
    const bytes = inflateRawSync(zip.subarray(start, start + zip.readUInt32LE(at + 20)));
    assert.equal(crc32(bytes), zip.readUInt32LE(at + 16));
    files.set(zip.toString("utf8", at + 46, at + 46 + nameLength), bytes);
    at += 46 + nameLength;
  }
  assert.equal(files.size, zip.readUInt16LE(end + 10));
  return files;
}

/** Returns the result of an export, its bytes, and the text of each file. */
export async function exported(me: Session, options?: ExportOptions) {
  const parts: Uint8Array[] = [];
  const result = await me.export(
    new WritableStream({ write: (part) => void parts.push(part) }),
    options,
  );
  const zip = Buffer.concat(parts);
  const files = [...unzip(zip)].map(([name, bytes]) => [name, String(bytes)]);
  return { ...result, zip, files: Object.fromEntries(files) as Record<string, string> };
}
