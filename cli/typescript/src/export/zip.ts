// Writes a ZIP archive without compression as a stream, and reads it again (PKWARE's APPNOTE 6.3).
//
// Sizes follow the data, so a file can end wherever its source fails.

import { type Bytes, concat, utf8 } from "../core/bytes.ts";

const U32_MAX = 0xffff_ffff;
/** Version 4.5, which has ZIP64. */
const VERSION = 45;
/** Sizes are in a data descriptor, and names are UTF-8. */
const FLAGS = 0x0808;

const CRC_TABLE = /* @__PURE__ */ Uint32Array.from({ length: 256 }, (_, value) => {
  for (let bit = 0; bit < 8; bit++) value = value & 1 ? 0xedb88320 ^ (value >>> 1) : value >>> 1;
  return value;
});

function crc32(bytes: Uint8Array, before: number): number {
  let crc = ~before;
  for (let at = 0; at < bytes.length; at++)
    crc = CRC_TABLE[(crc ^ bytes[at]!) & 255]! ^ (crc >>> 8);
  return ~crc >>> 0;
}

const little =
  (length: number) =>
  (...values: number[]): Bytes =>
    Uint8Array.from(
      values.flatMap((n) => Array.from({ length }, (_, at) => (n / 256 ** at) % 256)),
    );
const [u16, u32, u64] = [little(2), little(4), little(8)];

export class ZipWriter {
  /** The bytes written so far. */
  length = 0;
  readonly #sink: (bytes: Uint8Array) => Promise<void>;
  readonly #time: Bytes;
  readonly #directory: Bytes[] = [];

  constructor(sink: (bytes: Uint8Array) => Promise<void>, date = new Date()) {
    this.#sink = sink;
    this.#time = u16(
      (date.getHours() << 11) | (date.getMinutes() << 5) | (date.getSeconds() >> 1),
      ((date.getFullYear() - 1980) << 9) | ((date.getMonth() + 1) << 5) | date.getDate(),
    );
  }

  /** Adds a file. If `parts` throws, the file has what came before, and the archive stays valid. */
  async add(path: string, parts: AsyncIterable<Uint8Array> | Iterable<Uint8Array>): Promise<void> {
    const [name, offset] = [utf8(path), this.length];
    const common = concat(u16(VERSION, FLAGS, 0), this.#time);
    await this.#write(u32(0x04034b50), common, u32(0, 0, 0), u16(name.length, 0), name);
    let [crc, size] = [0, 0];
    try {
      for await (const part of parts) {
        [crc, size] = [crc32(part, crc), size + part.length];
        await this.#write(part);
      }
    } finally {
      await this.#write(u32(0x08074b50, crc), (size < U32_MAX ? u32 : u64)(size, size));
      const isLarge = Math.max(size, offset) >= U32_MAX;
      const extra = isLarge ? concat(u16(1, 24), u64(size, size, offset)) : u16();
      const short = (value: number) => (isLarge ? U32_MAX : value);
      const sizes = concat(u32(crc, short(size), short(size)), u16(name.length, extra.length));
      const place = concat(u16(0, 0, 0), u32(0, short(offset)));
      this.#directory.push(
        concat(u32(0x02014b50), u16(VERSION), common, sizes, place, name, extra),
      );
    }
  }

  async finish(): Promise<void> {
    const [offset, count] = [this.length, this.#directory.length];
    for (const entry of this.#directory) await this.#write(entry);
    const [end, size] = [this.length, this.length - offset];
    if (count >= 0xffff || end >= U32_MAX) {
      await this.#write(u32(0x06064b50), u64(44), u16(VERSION, VERSION), u32(0, 0));
      await this.#write(u64(count, count, size, offset), u32(0x07064b50, 0), u64(end), u32(1));
    }
    const [entries, place] = [
      Math.min(count, 0xffff),
      [size, offset].map((n) => Math.min(n, U32_MAX)),
    ];
    await this.#write(u32(0x06054b50), u16(0, 0, entries, entries), u32(...place), u16(0));
  }

  #write(...parts: Uint8Array[]): Promise<void> {
    const bytes = parts.length === 1 ? parts[0]! : concat(...parts);
    this.length += bytes.length;
    return this.#sink(bytes);
  }
}

/** Returns the files of an archive that {@link ZipWriter} has finished. It checks no content. */
export async function readZip(zip: Blob): Promise<Map<string, Blob>> {
  const view = async (from: number, to: number) =>
    new DataView(await zip.slice(from, to).arrayBuffer());
  const long = (bytes: DataView, at: number) => Number(bytes.getBigUint64(at, true));
  // The end has 22 bytes. With ZIP64, a record of 56 and a locator of 20 precede it.
  const end = await view(zip.size - 98, zip.size);
  if (end.getUint32(76, true) !== 0x06054b50) throw new Error("the archive has no end");
  const [length, start] =
    end.getUint32(56, true) === 0x07064b50 && end.getUint32(0, true) === 0x06064b50
      ? [long(end, 40), long(end, 48)]
      : [end.getUint32(88, true), end.getUint32(92, true)];
  const [directory, files] = [await view(start, start + length), new Map<string, Blob>()];
  for (let at = 0; at < length;) {
    const [nameLength, extraLength] = [28, 30].map((field) =>
      directory.getUint16(at + field, true),
    ) as [number, number];
    const name = new TextDecoder().decode(new Uint8Array(directory.buffer, at + 46, nameLength));
    const extra = at + 46 + nameLength;
    const [size, offset] = extraLength
      ? [long(directory, extra + 4), long(directory, extra + 20)]
      : [directory.getUint32(at + 24, true), directory.getUint32(at + 42, true)];
    const from = offset + 30 + nameLength;
    files.set(name, zip.slice(from, from + size));
    at = extra + extraLength;
  }
  return files;
}
