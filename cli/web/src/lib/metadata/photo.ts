// Cleans JPEG, PNG, WebP and GIF files in memory. Each cleaner returns undefined for a damaged file.
//
// Phones append videos and further images with metadata of their own, so each result ends where the
// first picture does.

import { type Bytes, bytesOf, textAt, viewOf } from "./bytes.ts";

const EXIF = "Exif\0\0";
const ORIENTATION_TAG = 0x112;

/** Returns Exif data of 26 bytes with nothing but the orientation of `exif` (TIFF 6.0, section 2). */
function orientationOnly(exif: Bytes): Bytes {
  const tiff = exif.subarray(textAt(exif, 0, 6) === EXIF ? 6 : 0);
  const [view, isLittle] = [viewOf(tiff), textAt(tiff, 0, 2) === "II"];
  const short = (at: number) => (at + 2 <= tiff.length ? view.getUint16(at, isLittle) : 0);
  const table = tiff.length < 8 ? 0 : view.getUint32(4, isLittle);
  const kept = bytesOf("MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x01\0\0\0\0\0\0");
  for (let left = short(table), at = table + 2; left > 0; left--, at += 12) {
    if (short(at) === ORIENTATION_TAG) kept[19] = short(at + 8);
  }
  return kept;
}

/** How the application segments begin that decide how a JPEG looks, by their marker. */
const JPEG_KEPT: Record<number, string> = { 0xe0: "JFIF\0", 0xe2: "ICC_PROFILE\0", 0xee: "Adobe" };

/** ITU-T T.81, annex B. */
function cleanJpeg(data: Bytes): Bytes[] | undefined {
  const parts = [data.subarray(0, 2)];
  let hasScan = false;
  let scanStart: number | undefined;
  for (let at = 2; (at = data.indexOf(0xff, at)) >= 0;) {
    const marker = data[at + 1] ?? 0;
    // In a scan, 0xff is also followed by zero, by a restart marker, or by itself as padding.
    if (marker === 0 || marker === 0xff || (marker >= 0xd0 && marker <= 0xd7)) {
      at++;
      continue;
    }
    if (scanStart) parts.push(data.subarray(scanStart, at));
    if (marker === 0xd9) return hasScan ? [...parts, data.subarray(at, at + 2)] : undefined;
    const end = at + 2 + (data[at + 2] ?? 0) * 256 + (data[at + 3] ?? 0);
    if (marker < 0xc0 || marker === 0xd8 || end < at + 4 || end > data.length) return undefined;
    const body = data.subarray(at + 4, end);
    const begins = (text: string | undefined) => !!text && textAt(body, 0, text.length) === text;
    if (marker < 0xe0 || begins(JPEG_KEPT[marker])) parts.push(data.subarray(at, end));
    else if (marker === 0xe1 && begins(EXIF))
      parts.push(bytesOf(`\xff\xe1\0\x22${EXIF}`), orientationOnly(body));
    scanStart = marker === 0xda ? end : undefined;
    hasScan ||= marker === 0xda;
    at = end;
  }
  return undefined;
}

function crc32(data: Bytes): number {
  let crc = -1;
  for (const byte of data) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0xedb88320 : 0);
  }
  return ~crc;
}

/** The chunks that decide how a PNG looks. The standard's others describe it. */
const PNG_KEPT = /^([A-Z]...|tRNS|gAMA|cHRM|sRGB|iCCP|cICP|mDCV|cLLI|sBIT|pHYs|acTL|fcTL|fdAT)$/;

function cleanPng(data: Bytes): Bytes[] | undefined {
  const parts = [data.subarray(0, 8)];
  for (let at = 8; at + 12 <= data.length;) {
    const end = at + 12 + viewOf(data).getUint32(at);
    const name = textAt(data, at + 4, 4);
    if (end > data.length) break;
    if (PNG_KEPT.test(name)) parts.push(data.subarray(at, end));
    else if (name === "eXIf") {
      const exif = orientationOnly(data.subarray(at + 8, end - 4));
      const chunk = Uint8Array.of(...bytesOf("\0\0\0\x1aeXIf"), ...exif, 0, 0, 0, 0);
      viewOf(chunk).setInt32(34, crc32(chunk.subarray(4, 34)));
      parts.push(chunk);
    }
    if (name === "IEND") return parts;
    at = end;
  }
  return undefined;
}

/** RFC 9649, section 2.7. It changes `data`. */
function cleanWebp(data: Bytes): Bytes[] | undefined {
  const parts = [data.subarray(0, 12)];
  const view = viewOf(data);
  const length = 8 + view.getUint32(4, true);
  if (length > data.length) return undefined;
  for (let at = 12; at + 8 <= length;) {
    const [name, size] = [textAt(data, at, 4), view.getUint32(at + 4, true)];
    if (at + 8 + size > length) return undefined;
    const chunk = data.subarray(at, (at += 8 + size + (size % 2)));
    // This bit announces XMP.
    if (name === "VP8X") chunk[8]! &= ~4;
    if (/^(VP8[ LX]|ALPH|ICCP|ANIM|ANMF)$/.test(name)) parts.push(chunk);
    else if (name === "EXIF")
      parts.push(bytesOf("EXIF\x1a\0\0\0"), orientationOnly(chunk.subarray(8)));
  }
  const total = parts.reduce((sum, part) => sum + part.length, 0);
  view.setUint32(4, total - 8, true);
  return parts;
}

/** Frames, and the extensions for their timing, for loops and for the colour profile. */
const GIF_KEPT = /^(,|!\xf9|!\xff\v(NETSCAPE2\.0|ANIMEXTS1\.0|ICCRGBG1012))/;

/** GIF89a, sections 15 to 27. */
function cleanGif(data: Bytes): Bytes[] | undefined {
  const paletteBytes = (flags = 0) => (flags & 0x80 ? 6 << (flags & 7) : 0);
  let at = 13 + paletteBytes(data[10]);
  const parts = [data.subarray(0, at)];
  for (let start; /^[,!]/.test((start = textAt(data, at, 14)));) {
    let end = at + (start[0] === "!" ? 2 : 11 + paletteBytes(data[at + 9]));
    // The data comes in pieces that each begin with their length, and the last one is empty.
    while (data[end]) end += 1 + data[end]!;
    if (GIF_KEPT.test(start)) parts.push(data.subarray(at, end + 1));
    at = end + 1;
  }
  return textAt(data, at, 1) === ";" ? [...parts, bytesOf(";")] : undefined;
}

/** The cleaners by media type. */
export const PHOTO_CLEANERS: Record<string, (data: Bytes) => Bytes[] | undefined> = {
  "image/jpeg": cleanJpeg,
  "image/png": cleanPng,
  "image/webp": cleanWebp,
  "image/gif": cleanGif,
};
