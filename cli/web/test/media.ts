// Builds the smallest photos and videos that have a place and a time. Each character is one byte.

export const PLACE = "+59.437+024.753/";
/** A time of creation in a header box. */
export const TIME = "WHEN";
export const PIXELS = "pixels";
export const SOUND = "stereo sound";
export const PROFILE = "colour profile";
/** Exif data, little-endian, that turns the picture by 90 degrees and has the place after it. */
export const TIFF = `II*\0\x08\0\0\0\x01\0\x12\x01\x03\0\x01\0\0\0\x06\0\0\0\0\0\0\0${PLACE}`;

const zeros = (length: number): string => "\0".repeat(length);
const words = (...numbers: number[]): string =>
  numbers.map((n) => String.fromCharCode(...[24, 16, 8, 0].map((by) => (n >> by) & 255))).join("");

export const atom = (kind: string, ...parts: string[]): string =>
  words(parts.join("").length + 8) + kind + parts.join("");

/** The offsets of the parts of `isoStart`. */
export const PIXELS_AT = 24;
const PLACE_AT = PIXELS_AT + PIXELS.length;
export const SOUND_AT = PLACE_AT + PLACE.length;

/** No table points at the second place. */
export const isoStart = (brand: string): string =>
  atom("ftyp", brand, zeros(4)) + atom("mdat", PIXELS, PLACE, SOUND, PLACE);

const handler = (kind: string): string => atom("hdlr", zeros(8), kind, zeros(12), TIME, "\0");

/** A track with one chunk of `samples`. Its description is that of 16-bit stereo sound. */
export function track(id: number, kind: string, at: number, samples: number, size: number): string {
  const tables = atom(
    "stbl",
    atom("stsd", words(0, 1), atom("sowt", zeros(16), "\0\x02\0\x10", zeros(8))),
    atom("stsc", words(0, 1, 1, samples, 1)),
    atom("stsz", samples === 1 ? words(0, 0, 1, size) : words(0, size, samples)),
    atom("stco", words(0, 1, at)),
  );
  const times = zeros(4) + TIME + TIME;
  const media = atom("mdia", atom("mdhd", times), handler(kind), atom("minf", tables));
  return atom("trak", atom("tkhd", times, words(id)), media, atom("udta", PLACE));
}

export const MP4 =
  isoStart("qt  ") +
  atom(
    "moov",
    atom("mvhd", "\x01\0\0\0", TIME.repeat(4)),
    track(1, "vide", PIXELS_AT, 1, PIXELS.length),
    track(2, "meta", PLACE_AT, 1, PLACE.length),
    track(3, "soun", SOUND_AT, 3, 1),
    atom("udta", atom("\xa9xyz", PLACE), atom("loci", PLACE)),
    atom("meta", handler("mdta"), atom("ilst", PLACE)),
  ) +
  atom("uuid", PLACE) +
  PLACE;

const fragment = (id: number, at: number, size: number): string =>
  atom("traf", atom("tfhd", words(1, id, 0, at)), atom("trun", words(0x200, 1, size)));

export const FRAGMENTED_MP4 =
  isoStart("iso5") +
  atom(
    "moov",
    track(1, "vide", 0, 0, 0),
    track(2, "sbtl", 0, 0, 0),
    atom("mvex", atom("trex", words(0, 1, 1, 0, 0, 0))),
  ) +
  atom("moof", fragment(1, PIXELS_AT, PIXELS.length), fragment(2, PLACE_AT, PLACE.length));

const entry = (id: number, kind: string): string =>
  atom("infe", words(2 << 24, id << 16), kind, "\0");
const extent = (id: number, at: number, size: number): string =>
  `${words(id << 16)}\0\x01${words(at, size)}`;

/** A motion photo whose second item is its Exif data. */
export const HEIC =
  isoStart("heic") +
  atom(
    "meta",
    zeros(4),
    handler("pict"),
    atom("iinf", "\0\0\0\0\0\x02", entry(1, "hvc1"), entry(2, "Exif")),
    atom(
      "iloc",
      "\0\0\0\0\x44\0\0\x02",
      extent(1, PIXELS_AT, PIXELS.length),
      extent(2, PLACE_AT, PLACE.length),
    ),
    atom("iprp", atom("ipco", atom("udes", PLACE), atom("colr", PROFILE))),
  ) +
  atom("mpvd", MP4);

const segment = (marker: number, body: string = ""): string =>
  String.fromCharCode(0xff, marker, 0, body.length + 2) + body;

/** A motion photo with two scans and a comment between them. */
export const JPEG = [
  "\xff\xd8",
  segment(0xe1, `Exif\0\0${TIFF}`),
  segment(0xe1, `http://ns.adobe.com/xap/1.0/\0${PLACE}\xff\xd9`),
  segment(0xe2, `ICC_PROFILE\0\x01\x01${PROFILE}`),
  `${segment(0xda)}\xff\0\xff\xd0`,
  segment(0xfe, PLACE),
  `${segment(0xda)}${PIXELS}\xff\xd9`,
  MP4,
].join("");

const pngChunk = (kind: string, body: string): string =>
  words(body.length) + kind + body + zeros(4);

export const PNG = [
  "\x89PNG\r\n\x1a\n",
  pngChunk("iCCP", PROFILE),
  pngChunk("eXIf", TIFF),
  pngChunk("IDAT", PIXELS),
  pngChunk("iTXt", PLACE),
  pngChunk("IEND", ""),
  PLACE,
].join("");

const riffChunk = (kind: string, ...parts: string[]): string =>
  kind + String.fromCharCode(parts.join("").length, 0, 0, 0) + parts.join("");

export const WEBP = riffChunk(
  "RIFF",
  "WEBP",
  riffChunk("VP8X", "\x2c", zeros(9)),
  riffChunk("ICCP", PROFILE),
  riffChunk("VP8L", PIXELS),
  riffChunk("EXIF", TIFF),
  riffChunk("XMP ", PLACE),
);

export const GIF = `GIF89a\x01\0\x01\0\0\0\0!\xfe\x10${PLACE}\0,\0\0\0\0\x01\0\x01\0\0\x02\x06${PIXELS}\0;${PLACE}`;
