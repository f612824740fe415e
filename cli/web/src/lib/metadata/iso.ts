// Cleans HEIC, AVIF, MP4 and MOV files, which consist of boxes (ISO/IEC 14496-12).
//
// Tables in these files point at absolute offsets, so nothing moves. The copy begins as zeros, and
// gets only the boxes that a player needs and the data that a kept track or image points at. Every
// other box becomes an empty `free` box. That also removes what no table points at, such as the GPS
// records that dashcams put between frames. The copy consists of slices of the file, so only the
// tables are read into memory.

import { Boxes, type Part, type Span, VERSION_BYTES } from "./boxes.ts";
import { findImages, imageId } from "./items.ts";
import { damaged } from "./refusal.ts";
import { Tracks } from "./tracks.ts";

/** All gaps of a copy are slices of one block of zeros with this size. */
const ZEROS_BYTES = 1 << 20;

/** For each container, the children that affect picture or sound. */
const NEEDED: Record<string, RegExp> = {
  moov: /mvhd|trak|mvex/,
  trak: /tkhd|tref|tapt|edts|mdia/,
  mdia: /mdhd|hdlr|elng|minf/,
  minf: /vmhd|smhd|nmhd|hdlr|dinf|stbl/,
  stbl: /stsd|stts|ctts|cslg|stsc|stsz|stco|co64|stss|stps|sdtp|sbgp|sgpd|subs/,
  mvex: /mehd|trex/,
  moof: /mfhd|traf/,
  traf: /tfhd|tfdt|trun|sdtp|sbgp|sgpd|subs/,
  meta: /hdlr|dinf|pitm|iinf|iref|iprp|iloc|idat|grpl/,
  iinf: /infe/,
  iprp: /ipco|ipma/,
  // A decoder refuses an image that lacks a property of its codec, so unknown ones stay.
  ipco: /^(?!udes|altt|crtt|mdft|taic|itai|uuid|free|skip)/,
};
const NEEDED_AT_TOP = /ftyp|styp|moov|moof|mdat|sidx|mfra/;

/** Decides what the copy of a file keeps. */
class Planner {
  readonly tracks: Tracks;
  /** The boxes, or parts of them, that the copy has from the file. */
  readonly copied: Span[] = [];
  /** The offsets at which the copy has the word `free`. */
  readonly freed: number[] = [];
  /** The bodies of the boxes that hold frames and images, in order. */
  readonly data: Span[] = [];
  images: Span[] = [];
  readonly #boxes: Boxes;

  constructor(file: Blob) {
    this.#boxes = new Boxes(file);
    this.tracks = new Tracks(this.#boxes);
  }

  /** Plans the whole file, and returns the end of the last box that stays. */
  async keepTopLevel(length: number): Promise<number> {
    let end = 0;
    // Cameras append data that is no box, and whole videos that begin with their own `ftyp`.
    for (let at = 0, part; (part = await this.#boxes.partAt(at, length)); at = part.end) {
      if (part.kind === "ftyp" && end) break;
      const hasImages = part.kind === "meta" && (await this.#boxes.handler(part)) === "pict";
      if (hasImages) this.images = this.images.concat(await findImages(this.#boxes, part));
      if (hasImages || NEEDED_AT_TOP.test(part.kind)) {
        await this.#keep(part);
        end = part.end;
      } else this.#free(part);
    }
    return end;
  }

  /** Keeps a box, without the parts of it that only describe the recording. */
  async #keep(part: Part): Promise<void> {
    const { kind, start, body, end } = part;
    if (kind === "trak" && !(await this.tracks.add(part))) return this.#free(part);
    if (kind === "traf" && !(await this.tracks.isKept(part))) return this.#free(part);
    if (kind === "tref" && (await this.#namesRemovedTrack(part))) return this.#free(part);
    if (kind === "moof") await this.tracks.addFragments(part);
    if (kind === "trex") await this.tracks.noteDefaultSize(part);

    const needed = NEEDED[kind];
    if (needed) await this.#keepChildren(part, needed);
    else if (kind === "infe") await this.#keepItemEntry(part);
    else if (/mvhd|tkhd|mdhd/.test(kind))
      this.copied.push([start, body + VERSION_BYTES], [await this.#boxes.afterTimes(part), end]);
    // The handler's type is followed by a free text, into which some programs write a date.
    else if (kind === "hdlr") this.copied.push([start, Math.min(end, body + 12)]);
    else if (/mdat|idat/.test(kind)) {
      this.copied.push([start, body]);
      this.data.push([body, end]);
    } else this.copied.push([start, end]);
  }

  async #keepChildren(parent: Part, needed: RegExp): Promise<void> {
    this.copied.push([parent.start, await this.#boxes.firstChild(parent)]);
    for (const child of await this.#boxes.children(parent)) {
      if (!needed.test(child.kind)) this.#free(child);
      // A property can have any type, so looking into it would allow endless nesting.
      else if (parent.kind === "ipco") this.copied.push([child.start, child.end]);
      else await this.#keep(child);
    }
  }

  /**
   * Keeps an item's entry without its name.
   *
   * Any item but an image gets a type that readers skip, because some refuse empty Exif data.
   */
  async #keepItemEntry(entry: Part): Promise<void> {
    const idBytes = (await this.#boxes.version(entry)) === 2 ? 2 : 4;
    const typeAt = entry.body + VERSION_BYTES + idBytes + 2;
    const isImage = (await imageId(this.#boxes, entry)) !== undefined;
    this.copied.push([entry.start, isImage ? typeAt + 4 : typeAt]);
    if (!isImage) this.freed.push(typeAt);
  }

  /** Returns whether a `tref` box points at a time code or at chapters. */
  async #namesRemovedTrack(references: Part): Promise<boolean> {
    return (await this.#boxes.children(references)).some(({ kind }) => /tmcd|chap/.test(kind));
  }

  /** Keeps only the size of a box. */
  #free({ start, body }: Part): void {
    this.copied.push([start, start + 4], [start + 8, body]);
    this.freed.push(start + 4);
  }
}

const byStart = ([a]: [number, ...unknown[]], [b]: [number, ...unknown[]]): number => a - b;

/** Joins spans that touch, because a browser keeps a record for each part of a file. */
function merged(spans: Span[]): Span[] {
  const joined: Span[] = [];
  for (const [start, end] of spans.sort(byStart)) {
    const last = joined.at(-1);
    if (last && start <= last[1]) last[1] = Math.max(last[1], end);
    else if (start < end) joined.push([start, end]);
  }
  return joined;
}

/** Returns the parts of a cleaned copy, or undefined for a file that has only sound. */
export async function cleanIso(
  file: Blob,
): Promise<{ parts: BlobPart[]; medium: "photo" | "video" } | undefined> {
  const planner = new Planner(file);
  const length = await planner.keepTopLevel(file.size);
  const { tracks, images, copied, freed, data } = planner;
  if (!images.length && !tracks.hasVideo) {
    if (tracks.hasSound) return undefined;
    throw damaged();
  }
  const media = merged([...images, ...tracks.frames]);
  let holder = 0;
  for (const [start, end] of media) {
    while ((data[holder]?.[1] ?? Infinity) < end) holder++;
    if ((data[holder]?.[0] ?? Infinity) > start) throw damaged();
  }

  const pieces: [at: number, content: Blob][] = [];
  for (const [start, end] of merged([...copied, ...media]))
    pieces.push([start, file.slice(start, Math.min(end, length))]);
  const free = new Blob(["free"]);
  for (const at of freed) pieces.push([at, free]);
  const kept = pieces.filter(([at]) => at < length).sort(byStart);
  kept.push([length, new Blob()]);

  const zeros = new Blob([new Uint8Array(ZEROS_BYTES)]);
  const parts: Blob[] = [];
  let written = 0;
  for (const [at, content] of kept) {
    for (; written < at; written += ZEROS_BYTES) parts.push(zeros.slice(0, at - written));
    parts.push(content);
    written = at + content.size;
  }
  return { parts, medium: images.length ? "photo" : "video" };
}
