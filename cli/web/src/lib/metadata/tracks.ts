// Finds the frames of the tracks for picture and sound (ISO/IEC 14496-12, sections 8.7 and 8.8).
//
// All other tracks go. Cameras record their route as timed metadata, and drones as subtitles.

import { type Boxes, type Part, type Span, unknownLayout } from "./boxes.ts";
import { damaged, unsupported } from "./refusal.ts";

/** The offset of the first sample entry in the body of `stsd`. */
const ENTRY_AT = 8;
/** Each frame of these codecs is a JPEG file, which can have its own Exif data. */
const MOTION_JPEG = /^(jpeg|mjpa|mjpb|dmb1|AVDJ)$/;
/** The flags of `tfhd` and `trun` that say which of their fields are present. */
const HAS_OFFSET = 0x1;
const HAS_DEFAULT_SIZE = 0x10;
const HAS_SIZES = 0x200;
const BASE_IS_MOOF = 0x20000;

/** A number of samples that is stored in a fixed number of bytes. */
type Packet = [samples: number, bytes: number];

const sum = (numbers: number[]): number => numbers.reduce((total, next) => total + next, 0);

export class Tracks {
  hasVideo = false;
  hasSound = false;
  /** Where the frames of the tracks are that stay. */
  readonly frames: Span[] = [];
  readonly #boxes: Boxes;
  readonly #keptIds = new Set<number>();
  /** For each track, the size of a frame in a fragment that gives none. */
  readonly #defaultSizes = new Map<number, number>();

  constructor(boxes: Boxes) {
    this.#boxes = boxes;
  }

  /** Adds the frames of a track. Returns false if the track is neither picture nor sound. */
  async add(track: Part): Promise<boolean> {
    const boxes = this.#boxes;
    const media = await boxes.require(track, "mdia");
    const handler = await boxes.handler(media);
    if (!/^(soun|vide|pict|auxv)$/.test(handler)) return false;
    const isSound = handler === "soun";
    this.hasSound ||= isSound;
    this.hasVideo ||= !isSound;
    const header = await boxes.require(track, "tkhd");
    this.#keptIds.add(
      await boxes.number(header, (await boxes.afterTimes(header)) - header.body, 4),
    );

    const tables = await boxes.require(await boxes.require(media, "minf"), "stbl");
    const description = await boxes.require(tables, "stsd");
    const codec = await boxes.code(description, ENTRY_AT + 4);
    if (/^enc[va]$/.test(codec)) throw unsupported("encrypted videos");
    if (MOTION_JPEG.test(codec)) throw unsupported("Motion JPEG videos");
    const sizeTable = await boxes.require(tables, "stsz");
    // The library would repeat a common size for each sample, and an hour of sound has 170 million.
    const common = await boxes.number(sizeTable, 4, 4);
    const sizes = common ? [] : (await boxes.decode(sizeTable, "stsz")).sample_sizes;
    const [packetSamples, packetBytes]: Packet =
      isSound && common === 1 ? await this.#soundPacket(description, codec) : [1, common];
    const runs = await boxes.decode(await boxes.require(tables, "stsc"), "stsc");
    const [wide] = await boxes.children(tables, "co64");
    const chunks = wide
      ? await boxes.decode(wide, "co64")
      : await boxes.decode(await boxes.require(tables, "stco"), "stco");
    let run = 0;
    let samples = 0;
    let nextSample = 0;
    for (const [index, offset] of chunks.chunk_offsets.entries()) {
      while ((runs.first_chunk[run] ?? Infinity) <= index + 1)
        samples = runs.samples_per_chunk[run++]!;
      const length = common
        ? Math.ceil(samples / packetSamples) * packetBytes
        : sum(sizes.slice(nextSample, (nextSample += samples)));
      this.frames.push(boxes.span(offset, length));
    }
    // A frame that is in no chunk would silently be lost.
    if (nextSample < sizes.length) throw damaged();
    return true;
  }

  async noteDefaultSize(trex: Part): Promise<void> {
    const defaults = await this.#boxes.decode(trex, "trex");
    this.#defaultSizes.set(defaults.track_id, defaults.default_sample_size);
  }

  async isKept(fragment: Part): Promise<boolean> {
    const header = await this.#boxes.require(fragment, "tfhd");
    return this.#keptIds.has((await this.#boxes.decode(header, "tfhd")).track_id);
  }

  /** Adds the frames that a `moof` box lists. */
  async addFragments(moof: Part): Promise<void> {
    const boxes = this.#boxes;
    // A track's data can be placed relative to that of the track before, unless that one goes.
    let previousEnd: number | undefined = moof.start;
    for (const fragment of await boxes.children(moof, "traf")) {
      if (!(await this.isKept(fragment))) {
        previousEnd = undefined;
        continue;
      }
      const header = await boxes.decode(await boxes.require(fragment, "tfhd"), "tfhd");
      const implied: number | undefined = header.flags & BASE_IS_MOOF ? moof.start : previousEnd;
      const base: number | undefined =
        header.flags & HAS_OFFSET ? header.base_data_offset : implied;
      if (base === undefined) throw unknownLayout();
      const size =
        header.flags & HAS_DEFAULT_SIZE
          ? header.default_sample_size
          : this.#defaultSizes.get(header.track_id);
      if (size === undefined) throw damaged();
      let at: number = base;
      for (const part of await boxes.children(fragment, "trun")) {
        const run = await boxes.decode(part, "trun");
        if (run.flags & HAS_OFFSET) at = base + run.data_offset;
        const length = run.flags & HAS_SIZES ? sum(run.sample_size) : run.sample_count * size;
        this.frames.push(boxes.span(at, length));
        at += length;
      }
      previousEnd = at;
    }
  }

  /** Reads the real size of sound samples, which QuickTime's table gives as 1. */
  async #soundPacket(description: Part, codec: string): Promise<Packet> {
    const read = (at: number, length: 2 | 4): Promise<number> =>
      this.#boxes.number(description, ENTRY_AT + at, length);
    const [version, channels, bits] = [await read(16, 2), await read(24, 2), await read(26, 2)];
    let packet: Packet = [0, 0];
    if (version === 1) packet = [await read(36, 4), await read(44, 4)];
    else if (version === 2) packet = [await read(68, 4), await read(64, 4)];
    else if (version > 2) throw unknownLayout();
    else if (/^(raw |twos|sowt|NONE)$/.test(codec)) packet = [1, channels * Math.ceil(bits / 8)];
    else if (/^[ua]law$/.test(codec)) packet = [1, channels];
    else if (codec === "ima4") packet = [64, channels * 34];
    if (packet.includes(0)) throw unknownLayout();
    return packet;
  }
}
