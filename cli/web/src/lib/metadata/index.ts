// Prepares the file of a message, so that a photo or video tells no place and no time.
//
// The cleaners keep only the parts that are known to affect picture or sound, and decode neither.
// Equal input gives equal output, so a repeated upload continues the earlier one.
// The command line has the same rules in `cli/src/commands/chats/attachment/`.

/* oxlint-disable no-control-regex -- The signatures of file formats contain control bytes. */

import { rasterType } from "../files.ts";
import { textAt } from "./bytes.ts";
import { cleanIso } from "./iso.ts";
import { PHOTO_CLEANERS } from "./photo.ts";
import { Refusal, damaged, unsupported } from "./refusal.ts";

export { Refusal };

/** The largest JPEG, PNG, WebP or GIF file that is cleaned. These formats are read into memory. */
const MAX_CLEANED_BYTES = 100_000_000;
/** A name with more digits can hold a date, a time or coordinates. `IMG_1234` cannot. */
const MAX_NAME_DIGITS = 4;
/** How much of a file is read to recognise its format. */
const START_BYTES = 1024;

/** Older QuickTime files have no `ftyp`. The zero tells them from a text such as "The free". */
const ISO = /^(\0...(ftyp|moov|wide|free|skip|pnot)|....mdat)/s;
/** Formats that can carry a place and have no cleaner. */
const UNSUPPORTED: [RegExp, string][] = [
  [
    /^(II[*+U]\0|MM\0[*+]|IIR[OS]\x08|MMOR\0|\0MRM|FOVb|FUJIFILMCCD-RAW|.{6}HEAPCCDR|.{4}ftypcrx )/s,
    "TIFF and RAW photos",
  ],
  [/^\0\0\0\fJXL /, "JPEG XL photos"],
  [/^\0\0\0\fjP {2}/, "JPEG 2000 photos"],
  [/^II\xbc\x01/, "JPEG XR photos"],
  [/^8BPS\0/, "Photoshop files"],
  [/^\x1a\x45\xdf\xa3/, "Matroska and WebM videos"],
  [/^\x30\x26\xb2\x75\x8e\x66\xcf\x11/, "Windows Media files"],
  [/^FLV\x01/, "Flash videos"],
  [/^\x06\x0e\x2b\x34\x02\x05\x01\x01/, "MXF videos"],
  [/^.{28}(\x80theora|fishead\0)/s, "Ogg videos"],
  [/^RIFF.{4}AVI /s, "AVI videos"],
  // A transport stream has no signature, but each of its packets begins with the same byte.
  [/^(\0\0\x01\xba|(?=.*\0)((G.{187}){4}G|.{4}(G.{191}){4}G))/s, "MPEG streams"],
];

/**
 * Replaces a name such as `PXL_20260501_101500.jpg` with `photo.jpg`.
 *
 * Cameras and apps write dates in too many ways to recognise them, so this only counts digits.
 */
function nameWithoutTime(name: string, medium: "photo" | "video"): string {
  const extension = /\.(?!\d+$)[a-z\d]{1,4}$/i.exec(name)?.[0] ?? "";
  const digits = name.slice(0, name.length - extension.length).match(/\p{N}/gu) ?? [];
  return digits.length > MAX_NAME_DIGITS ? medium + extension : name;
}

/**
 * Returns a photo or video without its place and time, and any other file itself.
 *
 * It throws a `Refusal` for a photo or video that it cannot clean.
 */
export async function withoutMetadata(file: File): Promise<File> {
  const named = (parts: BlobPart[], medium: "photo" | "video"): File =>
    new File(parts, nameWithoutTime(file.name, medium), { type: file.type });

  const cleanPhoto = PHOTO_CLEANERS[(await rasterType(file)) ?? ""];
  if (cleanPhoto) {
    if (file.size > MAX_CLEANED_BYTES)
      throw new Refusal(`it is a photo of over ${MAX_CLEANED_BYTES / 1_000_000} MB`);
    const parts = cleanPhoto(new Uint8Array(await file.arrayBuffer()));
    if (!parts) throw damaged();
    return named(parts, "photo");
  }
  const bytes = new Uint8Array(await file.slice(0, START_BYTES).arrayBuffer());
  const start = textAt(bytes, 0, START_BYTES);
  const formats = UNSUPPORTED.find(([signature]) => signature.test(start))?.[1];
  if (formats) throw unsupported(formats);
  const cleaned = ISO.test(start) ? await cleanIso(file) : undefined;
  return cleaned ? named(cleaned.parts, cleaned.medium) : file;
}
