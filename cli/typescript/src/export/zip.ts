// Writes a ZIP archive without compression as a stream, and reads it again (PKWARE's APPNOTE 6.3).
//
// Sizes follow the data, so a file can end wherever its source fails. A program that unpacks a stream
// must then find the end by itself. In plain data it would search for a signature, which any member
// can put into a file. So the data is in DEFLATE's stored blocks (RFC 1951), each with its length.

import { type Bytes, concat, utf8 } from "../core/bytes.ts";

const U32_MAX = 0xffff_ffff;
/** Version 4.5, which has ZIP64. */
const VERSION = 45;
/** Sizes are in a data descriptor, and names are UTF-8. */
const FLAGS = 0x0808;
/** Made on Unix. For DOS, Info-ZIP's `unzip` converts names from a code page despite the flag. */
const MADE_BY = 0x0300 | VERSION;
/** A regular file that only its owner reads, in the upper half of the attributes. */
const ATTRIBUTES = 0o100600 * 0x1_0000;
const DEFLATE = 8;
const BLOCK_BYTES_MAX = 0xffff;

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

const blockHeader = (length: number, isLast: boolean): Bytes =>
  concat(Uint8Array.of(Number(isLast)), u16(length, length ^ 0xffff));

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

  /**
   * Adds a file. If `parts` throws, the file has what came before, and the archive stays valid.
   *
   * A program that unpacks a stream must learn before the data that its sizes need ZIP64. So pass
   * `expectedBytes` for a file that can reach 4 GiB.
   */
  async add(
    path: string,
    parts: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
    expectedBytes = 0,
  ): Promise<void> {
    const [name, offset] = [utf8(path), this.length];
    const common = concat(u16(VERSION, FLAGS, DEFLATE), this.#time);
    // The margin is for the headers of the blocks.
    const isAnnounced = expectedBytes >= U32_MAX / 2;
    const notice = isAnnounced ? concat(u16(1, 16), u64(0, 0)) : u16();
    const unknown = isAnnounced ? U32_MAX : 0;
    const lengths = u16(name.length, notice.length);
    await this.#write(u32(0x04034b50), common, u32(0, unknown, unknown), lengths, name, notice);
    const start = this.length;
    let [crc, size] = [0, 0];
    try {
      for await (const part of parts) {
        [crc, size] = [crc32(part, crc), size + part.length];
        const blocks: Uint8Array[] = [];
        for (let at = 0; at < part.length; at += BLOCK_BYTES_MAX) {
          const block = part.subarray(at, at + BLOCK_BYTES_MAX);
          blocks.push(blockHeader(block.length, false), block);
        }
        if (blocks.length > 0) await this.#write(...blocks);
      }
    } finally {
      await this.#write(blockHeader(0, true));
      const packed = this.length - start;
      const isLong = isAnnounced || packed >= U32_MAX;
      await this.#write(u32(0x08074b50, crc), (isLong ? u64 : u32)(packed, size));
      const isLarge = isLong || offset >= U32_MAX;
      const extra = isLarge ? concat(u16(1, 24), u64(size, packed, offset)) : u16();
      const short = (value: number) => (isLarge ? U32_MAX : value);
      const sizes = concat(u32(crc, short(packed), short(size)), u16(name.length, extra.length));
      const place = concat(u16(0, 0, 0), u32(ATTRIBUTES, short(offset)));
      this.#directory.push(
        concat(u32(0x02014b50), u16(MADE_BY), common, sizes, place, name, extra),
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

/** A file in an archive. */
export interface ZipEntry {
  size: number;
  /** Reads the content. It throws if the blocks are damaged. */
  parts(): AsyncGenerator<Uint8Array>;
}

async function* partsOf(data: Blob, isDeflated: boolean): AsyncGenerator<Uint8Array> {
  const stream = data.stream();
  const plain = isDeflated ? stream.pipeThrough(new DecompressionStream("deflate-raw")) : stream;
  const reader = plain.getReader();
  try {
    for (let read; !(read = await reader.read()).done;) yield read.value;
  } finally {
    await reader.cancel().catch(() => {});
  }
}

/** Returns the files of an archive that {@link ZipWriter} has finished. It checks no content. */
export async function readZip(zip: Blob): Promise<Map<string, ZipEntry>> {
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
  const [directory, files] = [await view(start, start + length), new Map<string, ZipEntry>()];
  for (let at = 0; at < length;) {
    const [nameLength, extraLength] = [28, 30].map((field) =>
      directory.getUint16(at + field, true),
    ) as [number, number];
    const name = new TextDecoder().decode(new Uint8Array(directory.buffer, at + 46, nameLength));
    const extra = at + 46 + nameLength;
    const [size, packed, offset] = (
      extraLength
        ? [4, 12, 20].map((field) => long(directory, extra + field))
        : [24, 20, 42].map((field) => directory.getUint32(at + field, true))
    ) as [number, number, number];
    // Earlier versions wrote plain data, and an export can continue their archives.
    const isDeflated = directory.getUint16(at + 10, true) === DEFLATE;
    async function* parts() {
      const header = await view(offset, offset + 30);
      const from = offset + 30 + nameLength + header.getUint16(28, true);
      yield* partsOf(zip.slice(from, from + packed), isDeflated);
    }
    files.set(name, { size, parts });
    at = extra + extraLength;
  }
  return files;
}
