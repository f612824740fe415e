// Reads the boxes of a HEIC, AVIF, MP4 or MOV file (ISO/IEC 14496-12) without loading the file.

import { type Box, BoxParser, DataStream, type MultiBufferStream } from "mp4box";
import { type Bytes, textAt, viewOf } from "./bytes.ts";
import { type Refusal, damaged, unsupported } from "./refusal.ts";

/** The largest table that is read. It lists the sizes of 8 million frames. */
const MAX_TABLE_BYTES = 32 << 20;
/** The most boxes and runs of frames in one file. Ten hours of video have fewer. */
const MAX_PIECES = 1 << 22;
/** Each read of a file is slow in a browser, and boxes are small and close to each other. */
const WINDOW_BYTES = 64 << 10;
/** The length of the version and flags with which many boxes begin. */
export const VERSION_BYTES = 4;

const tooComplex = (): Refusal => unsupported("files with so many frames or parts");
export const unknownLayout = (): Refusal => unsupported("this variant of HEIF, MP4 or MOV");

/** Where a box is in the file. */
export interface Part {
  kind: string;
  start: number;
  body: number;
  end: number;
}

export type Span = [start: number, end: number];

type Table = "co64" | "iloc" | "infe" | "stco" | "stsc" | "stsz" | "tfhd" | "trex" | "trun";

export class Boxes {
  readonly #file: Blob;
  #window = { start: 0, bytes: new Uint8Array() };
  #pieces = 0;

  constructor(file: Blob) {
    this.#file = file;
  }

  /** Returns the place of some frames or of an image, which counts towards the file's limit. */
  span(start: number, length: number): Span {
    this.#countPiece();
    return [start, start + length];
  }

  /** Returns the box at `start`, unless the bytes there are no box that ends by `limit`. */
  async partAt(start: number, limit: number): Promise<Part | undefined> {
    this.#countPiece();
    const header = await this.#read(start, Math.min(limit, start + 16));
    if (header.length < 8) return undefined;
    const short = viewOf(header).getUint32(0);
    const body = start + (short === 1 ? 16 : 8);
    if (body > limit) return undefined;
    const size = short === 1 ? Number(viewOf(header).getBigUint64(8)) : short;
    const end = short === 0 ? limit : start + size;
    return end < body || end > limit ? undefined : { kind: textAt(header, 4, 4), start, body, end };
  }

  async firstChild(parent: Part): Promise<number> {
    let skipped = 0;
    // QuickTime's `meta` has no version, and begins with the size of its first child.
    if (parent.kind === "meta" && !(await this.number(parent, 0, 4))) skipped = VERSION_BYTES;
    if (parent.kind === "iinf") skipped = VERSION_BYTES + ((await this.version(parent)) ? 4 : 2);
    return Math.min(parent.end, parent.body + skipped);
  }

  /** Returns the boxes in `parent`, or only those of one `kind`. */
  async children(parent: Part, kind?: string): Promise<Part[]> {
    const children: Part[] = [];
    for (let at = await this.firstChild(parent); parent.end - at >= 8;) {
      const child = await this.partAt(at, parent.end);
      if (!child) throw damaged();
      if (!kind || child.kind === kind) children.push(child);
      at = child.end;
    }
    return children;
  }

  async require(parent: Part, kind: string): Promise<Part> {
    const [child] = await this.children(parent, kind);
    if (!child) throw unknownLayout();
    return child;
  }

  /** Returns the type of the content of a `mdia` or `meta` box, such as `vide`. */
  async handler(parent: Part): Promise<string> {
    const [handler] = await this.children(parent, "hdlr");
    return handler ? this.code(handler, 8) : "";
  }

  /** Returns the offset that follows the times of creation and of change in a header box. */
  async afterTimes(header: Part): Promise<number> {
    const after = header.body + VERSION_BYTES + ((await this.version(header)) === 1 ? 16 : 8);
    if (after > header.end) throw damaged();
    return after;
  }

  version(part: Part): Promise<number> {
    return this.number(part, 0, 1);
  }

  /** Reads a big-endian number at the offset `at` of a box's body. */
  async number(part: Part, at: number, length: 1 | 2 | 4): Promise<number> {
    return (await this.#field(part, at, length)).reduce((sum, byte) => sum * 256 + byte, 0);
  }

  /** Reads four characters at the offset `at` of a box's body. */
  async code(part: Part, at: number): Promise<string> {
    return textAt(await this.#field(part, at, 4), 0, 4);
  }

  async decode<Kind extends Table>(
    part: Part,
    kind: Kind,
  ): Promise<InstanceType<(typeof BoxParser.box)[Kind]>> {
    const bytes = (await this.#read(part.start, part.end)).slice();
    const table: Box = new BoxParser.box[kind](bytes.length);
    const stream = new DataStream(bytes.buffer);
    table.start = 0;
    table.hdr_size = part.body - part.start;
    stream.seek(table.hdr_size);
    try {
      table.parse(stream as MultiBufferStream);
    } catch {
      throw damaged();
    }
    return table as InstanceType<(typeof BoxParser.box)[Kind]>;
  }

  #countPiece(): void {
    if (++this.#pieces > MAX_PIECES) throw tooComplex();
  }

  async #field(part: Part, at: number, length: number): Promise<Bytes> {
    if (part.body + at + length > part.end) throw damaged();
    return this.#read(part.body + at, part.body + at + length);
  }

  async #read(start: number, end: number): Promise<Bytes> {
    if (end - start > MAX_TABLE_BYTES) throw tooComplex();
    if (start < this.#window.start || end > this.#window.start + this.#window.bytes.length) {
      const slice = this.#file.slice(start, Math.max(end, start + WINDOW_BYTES));
      this.#window = { start, bytes: new Uint8Array(await slice.arrayBuffer()) };
    }
    return this.#window.bytes.subarray(start - this.#window.start, end - this.#window.start);
  }
}
