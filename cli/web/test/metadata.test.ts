import assert from "node:assert/strict";
import { test } from "node:test";
import { Refusal, withoutMetadata } from "../src/lib/metadata/index.ts";
import * as media from "./media.ts";

const { PIXELS, PLACE, PROFILE, SOUND, TIME } = media;
/** The Exif field that turns a picture by 90 degrees, in big-endian order. */
const TURNED = "\x01\x12\0\x03\0\0\0\x01\0\x06";

const fileOf = (bytes: string, name: string = "file"): File =>
  new File([Buffer.from(bytes, "latin1")], name);

async function cleaned(bytes: string): Promise<string> {
  const file = await withoutMetadata(fileOf(bytes));
  return Buffer.from(await file.arrayBuffer()).toString("latin1");
}

for (const [format, kept] of [
  ["JPEG", [PIXELS, PROFILE, TURNED, "\xff\0\xff\xd0"]],
  ["PNG", [PIXELS, PROFILE, TURNED]],
  ["WEBP", [PIXELS, PROFILE, TURNED]],
  ["GIF", [PIXELS]],
  ["HEIC", [PIXELS, PROFILE]],
  ["MP4", [PIXELS, SOUND]],
  ["FRAGMENTED_MP4", [PIXELS]],
] as const) {
  test(`${format} loses its place and time, and keeps its looks`, async () => {
    const sent = await cleaned(media[format]);
    assert(!sent.includes(PLACE) && !sent.includes(TIME));
    for (const part of kept) assert.equal(sent.split(part).length, 2, part);
    assert.equal(await cleaned(media[format]), sent);
    assert.equal(await cleaned(sent), sent);
  });

  test(`${format} that ends early is refused, or still loses its place`, async () => {
    for (let length = 16; length < media[format].length; length++) {
      const sent = await cleaned(media[format].slice(0, length)).catch((error: unknown) => {
        assert(error instanceof Refusal, `${length}: ${String(error)}`);
        return "";
      });
      assert(!sent.includes(PLACE), String(length));
    }
  });
}

test("the offsets in a video's tables stay right", async () => {
  assert.equal((await cleaned(media.MP4)).indexOf(SOUND), media.SOUND_AT);
});

test("a large video is not read into memory", async (t) => {
  const reads = t.mock.method(Blob.prototype, "arrayBuffer");
  const frames = new Blob([new Uint8Array(1 << 20)]);
  const size = 200 * frames.size;
  const header = Buffer.from(media.isoStart("isom").slice(0, media.PIXELS_AT), "latin1");
  header.writeUInt32BE(size + 8, media.PIXELS_AT - 8);
  const movie = fileOf(media.atom("moov", media.track(1, "vide", media.PIXELS_AT, 1, size)));
  const video = new File([header, ...Array<Blob>(200).fill(frames), movie], "long.mp4");
  assert.equal((await withoutMetadata(video)).size, video.size);
  const readBytes = reads.mock.calls.reduce((sum, call) => sum + (call.this as Blob).size, 0);
  assert(readBytes > 0 && readBytes < frames.size, String(readBytes));
});

test("a name with a time is replaced", async () => {
  for (const [name, bytes, sent] of [
    ["PXL_20260501_101500.MP.jpg", media.JPEG, "photo.jpg"],
    ["Bild 1.5.26, 9.05", media.JPEG, "photo"],
    ["VID-20260501-WA0001.mp4", media.MP4, "video.mp4"],
    ["IMG_1234.HEIC", media.HEIC, "IMG_1234.HEIC"],
  ] as const)
    assert.equal((await withoutMetadata(fileOf(bytes, name))).name, sent);
});

test("other files stay unchanged, whatever their name", async () => {
  const song =
    media.isoStart("M4A ") + media.atom("moov", media.track(1, "soun", media.SOUND_AT, 3, 4));
  for (const bytes of [song, "The free text", "G".repeat(2_000), ""]) {
    const file = fileOf(bytes, "20260501.jpg");
    assert.equal(await withoutMetadata(file), file);
  }
});

test("a photo or video that cannot be cleaned is refused with the cause and the option", async () => {
  const astray = media.atom("moov", media.track(1, "vide", media.PIXELS_AT, 1, 999));
  for (const [file, cause] of [
    [fileOf(media.TIFF), "TIFF and RAW"],
    [fileOf("\x1a\x45\xdf\xa3"), "Matroska"],
    [fileOf("G".padEnd(188, "\0").repeat(5)), "MPEG"],
    [fileOf(media.isoStart("isom") + astray), "damaged"],
    [fileOf(media.JPEG.slice(0, 120)), "damaged"],
    [new File([fileOf(media.JPEG), new Uint8Array(100_000_000)], "large"), "100 MB"],
  ] as const)
    await assert.rejects(withoutMetadata(file), new RegExp(`${cause}.*send the original`));
});
