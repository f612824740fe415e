// Shows and saves files of a chat. This is the only module that creates `blob:` URLs.
//
// A `blob:` URL has the app's origin, and a user can open it in a tab. So its type is never the sender's claim: it is a
// raster type that the bytes prove, or a type that browsers only download.

import { fileName } from "./text.ts";

const INERT = "application/octet-stream";
const SIGNATURES: [RegExp, string][] = [
  [/^\x89PNG\r\n\x1a\n/, "image/png"],
  [/^\xff\xd8\xff/, "image/jpeg"],
  [/^GIF8[79]a/, "image/gif"],
  [/^RIFF.{4}WEBP/s, "image/webp"],
];

/** Larger pictures are offered as files. */
export const MAX_PHOTO_BYTES = 20_000_000;
/** Larger files go straight to the disk, if the browser can do that. */
const MAX_BUFFERED_BYTES = 32_000_000;

/** Returns the raster format that a file begins with. */
export async function rasterType(file: Blob): Promise<string | undefined> {
  const start = String.fromCharCode(...new Uint8Array(await file.slice(0, 16).arrayBuffer()));
  return SIGNATURES.find(([signature]) => signature.test(start))?.[1];
}

/** Returns a URL for `<img>`, unless the file is no raster image. The caller revokes it. */
export async function pictureUrl(file: Blob): Promise<string | undefined> {
  const type = await rasterType(file);
  return type && URL.createObjectURL(new Blob([file], { type }));
}

/** Returns the size in pixels of a file that can be sent as a photo. */
export async function measurePhoto(
  file: Blob,
): Promise<{ width: number; height: number } | undefined> {
  if (file.size > MAX_PHOTO_BYTES || !(await rasterType(file))) return undefined;
  const bitmap = await createImageBitmap(file).catch(() => undefined);
  const measured = bitmap && { width: bitmap.width, height: bitmap.height };
  bitmap?.close();
  return measured;
}

/** Passes bytes on and reports their number so far. An exception from `report` ends the stream. */
export function counted(stream: ReadableStream<Uint8Array>, report: (bytes: number) => void) {
  let bytes = 0;
  return stream.pipeThrough(
    new TransformStream<Uint8Array, Uint8Array>({
      transform(chunk, out) {
        report((bytes += chunk.length));
        out.enqueue(chunk);
      },
    }),
  );
}

/** Offers data as a download. */
export function saveBlob(name: string, data: BlobPart): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([data], { type: INERT }));
  link.download = fileName(name);
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

declare global {
  interface Window {
    showSaveFilePicker?(options: { suggestedName: string }): Promise<FileSystemFileHandle>;
  }
}

/** Saves a stream. Call it directly from a click, because the browser's file dialog needs one. */
export async function saveStream(
  name: string,
  bytes: number,
  open: () => Promise<ReadableStream<Uint8Array>>,
) {
  if (bytes > MAX_BUFFERED_BYTES && window.showSaveFilePicker) {
    const handle = await window.showSaveFilePicker({ suggestedName: fileName(name) });
    await (await open()).pipeTo(await handle.createWritable());
  } else {
    saveBlob(name, await new Response(await open()).blob());
  }
}
