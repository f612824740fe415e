// Uploads and downloads files in pieces, so that their size does not matter.

import type { Attachment, Content, Dates } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import type { Bytes } from "../core/bytes.ts";
import { FILES, objectsOf } from "../core/content.ts";
import * as s from "../core/shape.ts";
import { abortable, hasCode, ignoring, mapLimited, onAbort, remember } from "../core/tasks.ts";
import { clean } from "../core/text.ts";
import { readBytes } from "../net/nodes.ts";
import { type Context, pathOf, read, write } from "./context.ts";

const CHUNKS_AT_ONCE = 3;
const CHUNK_BYTES_MIN = 64 << 10;
const CHUNK_BYTES_MAX = 4 << 20;
const RANGE_BYTES = 4 << 20;
const BLOB_BYTES_DEFAULT = 64 << 20;
/** How often a message's files are uploaded. A slow connection could let them expire each time. */
const SEND_ATTEMPTS_MAX = 3;
/** Incomplete uploads that a session can still abandon. */
const INCOMPLETE_MAX = 256;
const OCTETS = "application/octet-stream";
const MEDIA_TYPE = /^(?=.{3,127}$)[a-z0-9][\w!#$&^.+-]*\/[a-z0-9][\w!#$&^.+-]*$/;
/** The first bytes of the image formats that cannot contain a script. */
const IMAGES = {
  "image/png": /^\x89PNG\r\n/,
  "image/jpeg": /^\xff\xd8\xff/,
  "image/gif": /^GIF8[79]a/,
  "image/webp": /^RIFF.{4}WEBP/s,
};

const uploadShape = s.object({
  id: s.hexOf(16),
  length: s.count,
  chunk_bytes: s.count,
  stored: s.list(s.list(s.count, 2), 1 << 16),
  complete: s.flag,
});
const objectShape = s.object({
  length: s.count,
  account: s.id,
  name: s.optional(s.text()),
  media_type: s.optional(s.text()),
  seen_ttl_s: s.optional(s.count),
});

const listShape = s.object({
  objects: s.list(s.record),
  next: s.optional(s.hexOf(16)),
});

/** What an upload needs of a `File`. */
interface Uploadable extends Pick<Blob, "size" | "type"> {
  name?: string | undefined;
  slice(from: number, end: number): Pick<Blob, "size" | "arrayBuffer">;
}

interface UploadOptions {
  key: string;
  /** The key by which {@link abandon} finds the upload; by default `key`. */
  sendKey?: string;
  signal?: AbortSignal | undefined;
  onBytes?(bytes: number): void;
}

/**
 * Uploads the chunks that the home lacks, and returns the fields that refer to the file.
 *
 * The file is private until a message names it, and expires if none does.
 */
export async function upload(
  cx: Context,
  chat: string,
  file: Uploadable,
  options: UploadOptions,
): Promise<Content> {
  const { key, sendKey = key, signal, onBytes } = options;
  signal?.throwIfAborted();
  const name = clean(file.name ?? "").replace(/[/\\]/g, "_") || "file";
  const type = file.type.split(";")[0] ?? "";
  const media_type = MEDIA_TYPE.test(type) ? type : undefined;
  const common = { access: write(chat), signal };
  const json = { idempotency_key: key, length: file.size, name, media_type, for_message: true };
  // An abort does not stop this request, because only its answer has the id to abandon.
  const beginning = cx.home.call(
    { ...common, path: pathOf(chat, "/uploads"), json, signal: cx.closed },
    uploadShape,
  );
  const slot = `${chat} ${sendKey}`;
  const earlier = cx.uploads.get(slot);
  const incomplete = beginning.then(
    ({ id }) => id,
    () => earlier,
  );
  remember(cx.uploads, slot, incomplete, INCOMPLETE_MAX);
  const begun = await abortable(beginning, signal);
  const { id, chunk_bytes: size } = begun;
  if (
    begun.length !== file.size ||
    size > CHUNK_BYTES_MAX ||
    size < Math.min(file.size || 1, CHUNK_BYTES_MIN)
  ) {
    throw s.malformed("the upload has another length, or an impossible chunk size");
  }
  const isStored = (index: number) =>
    begun.complete || begun.stored.some(([first = 1, last = 0]) => first <= index && index <= last);
  const indices = [...Array(Math.ceil(file.size / size) || 1).keys()];
  await mapLimited(indices, CHUNKS_AT_ONCE, async (index) => {
    const chunk = file.slice(index * size, (index + 1) * size);
    if (!isStored(index)) {
      const path = pathOf(chat, `/uploads/${id}/chunks/${index}`);
      const bytes = new Uint8Array(await chunk.arrayBuffer());
      await cx.home.call({ ...common, method: "PUT", path, bytes }, s.anything);
    }
    onBytes?.(chunk.size);
  });
  await cx.home.call(
    { ...common, method: "POST", path: pathOf(chat, `/uploads/${id}/complete`) },
    objectShape,
  );
  cx.uploads.delete(slot);
  // The id in the path keeps two files with the same name apart.
  const path = `${id.slice(0, 8)}/${name}`;
  return media_type && media_type in IMAGES
    ? { photo: `photos/${path}`, photo_file_size: file.size, [FILES]: { photo: id } }
    : {
        file: `files/${path}`,
        file_name: name,
        file_size: file.size,
        mime_type: media_type,
        [FILES]: { file: id },
      };
}

/** Cancels the incomplete upload of a send, which would count against the device's limit for a day. */
export async function abandon(cx: Context, chat: string, sendKey: string): Promise<void> {
  const slot = `${chat} ${sendKey}`;
  const id = await cx.uploads.get(slot);
  if (id) {
    const call = { method: "DELETE", path: pathOf(chat, `/uploads/${id}`), access: write(chat) };
    // A complete one is private, and expires.
    await cx.home.call(call, s.anything).catch(ignoring("upload_complete", "not_found"));
  }
  cx.uploads.delete(slot);
}

/** Runs `send`, which uploads files and stores their messages, again if a file has expired between. */
export async function untilFilesArrive<T>(send: () => Promise<T>): Promise<T> {
  for (let attempts = 1; ; attempts++) {
    try {
      return await send();
    } catch (error) {
      if (!hasCode(error, "upload_deleted") || attempts >= SEND_ATTEMPTS_MAX) throw error;
    }
  }
}

/** Where a file is, and the dates that the caller has given for it. */
export interface FileRef {
  chat: string;
  id: string;
  old?: Dates | undefined;
}

export function describeObject(cx: Context, { chat, id, old }: FileRef, signal?: AbortSignal) {
  const call = { path: pathOf(chat, `/objects/${id}`), access: read(chat, old), signal };
  return cx.home.call(call, objectShape);
}

/** A message, as far as it decides which files are its own. */
interface Owner {
  id: number;
  account: string;
}

/**
 * Lists those of the files `ids` that a message's sender uploaded, and that no other message has.
 *
 * A spammer can name anybody's file, and thousands that do not exist. So this uses the list of
 * objects, which needs no key and shows the gaps. The home deletes a file with `isAttached` by itself.
 */
export async function filesOf(
  cx: Context,
  chat: string,
  message: Owner,
  ids: string[],
  signal?: AbortSignal,
) {
  const own = [];
  let reached = "";
  for (const id of ids.toSorted()) {
    if (id < reached) continue;
    // Ids are random, so no other one begins with the same 12 bytes.
    const query = { after: id.slice(0, 24).padEnd(32, "0"), limit: 1 };
    const call = { path: pathOf(chat, "/objects"), query, access: read(chat), signal };
    const { objects, next } = await cx.home.call(call, listShape);
    const [found] = objects;
    if (found?.id === id && found.account === message.account) {
      const isAttached = found.message === message.id;
      if (isAttached || !s.isCount(found.message))
        own.push({ id, isAttached, isOpened: !!found.opened });
    }
    if (!next) break;
    reached = next;
  }
  return own;
}

/** Returns the ids of those of {@link filesOf} that the caller's statement can name. */
export async function deletableFiles(
  cx: Context,
  chat: string,
  message: Owner,
  ids: string[],
  signal?: AbortSignal,
): Promise<string[]> {
  const deletable = [];
  for (const { id, isOpened } of await filesOf(cx, chat, message, ids, signal)) {
    // A file from before the caller's membership cannot be deleted, and must not block the rest.
    const isOutOfReach =
      !isOpened &&
      (await describeObject(cx, { chat, id }, signal).then(
        () => false,
        (error) => hasCode(error, "epoch_before_membership"),
      ));
    if (!isOutOfReach) deletable.push(id);
  }
  return deletable;
}

/** Describes a file that is about to be read. */
export async function openObject(cx: Context, file: FileRef, signal?: AbortSignal) {
  const described = await describeObject(cx, file, signal);
  if (described.seen_ttl_s === undefined) return described;
  throw new QuorateError("forbidden", "view_once", "this file is deleted once it is seen", {
    nextStep: "open it with `quorate object get`, which starts its timer",
  });
}

/** Reads the bytes from `from` to the end of their range. The file has `length` bytes. */
export async function readRange(
  cx: Context,
  file: FileRef,
  from: number,
  length: number,
  signal?: AbortSignal,
) {
  const to = Math.min(length, from - (from % RANGE_BYTES) + RANGE_BYTES);
  const [headers, wanted] = [{ range: `bytes=${from}-${to - 1}` }, to - from];
  const path = pathOf(file.chat, `/objects/${file.id}/content`);
  const call = { path, headers, access: read(file.chat, file.old), signal };
  const bytes = await cx.home.send(call, (response) => readBytes(response, wanted));
  if (bytes.length !== wanted) throw s.malformed("a part of the file is missing");
  return bytes;
}

async function* download(
  cx: Context,
  file: FileRef,
  offset: number,
  maxBytes: number,
  signal?: AbortSignal,
) {
  const { length } = await openObject(cx, file, signal);
  if (length > maxBytes) {
    throw new QuorateError("limit", "file_too_large", `the file has ${length} bytes`, {
      nextStep: "stream it, or raise maxBytes",
    });
  }
  for (let from = offset, bytes; from < length; from += bytes.length)
    yield (bytes = await readRange(cx, file, from, length, signal));
}

function attachment(
  cx: Context,
  file: FileRef,
  about: Omit<Attachment, "id" | "stream" | "blob">,
): Attachment {
  return {
    ...about,
    id: file.id,
    stream({ offset = 0, old, signal } = {}) {
      const stop = new AbortController();
      const ranges = download(
        cx,
        { ...file, old },
        s.givenCount(offset, "offset"),
        Infinity,
        stop.signal,
      );
      return new ReadableStream({
        async pull(controller) {
          const unlink = onAbort(signal, () => stop.abort(signal?.reason));
          const { value } = await ranges.next().finally(unlink);
          if (value) controller.enqueue(value);
          else controller.close();
        },
        cancel: () => stop.abort(),
      });
    },
    async blob({ maxBytes = BLOB_BYTES_DEFAULT, old, signal } = {}) {
      const parts: Bytes[] = [];
      for await (const part of download(cx, { ...file, old }, 0, maxBytes, signal))
        parts.push(part);
      const start = String.fromCharCode(...(parts[0]?.slice(0, 12) ?? []));
      const type = Object.entries(IMAGES).find(([, magic]) => magic.test(start))?.[0];
      return new Blob(parts, { type: type ?? OCTETS });
    },
  };
}

export function attachmentsOf(cx: Context, chat: string, content: Content): Attachment[] {
  const textOf = (key: string) => (typeof content[key] === "string" ? content[key] : "");
  const shown = objectsOf(content).filter(([field]) => field === "photo" || field === "file");
  return shown.map(([field, id]) => {
    const photo = field === "photo";
    const size = content[photo ? "photo_file_size" : "file_size"];
    const path = (photo ? "" : textOf("file_name")) || textOf(field);
    const name = clean(path.split(/[/\\]/).pop() ?? "") || field;
    const format = /\.(png|gif|webp)$/.exec(name.toLowerCase())?.[1] ?? "jpeg";
    const claimed = photo ? `image/${format}` : textOf("mime_type");
    const mediaType = MEDIA_TYPE.test(claimed) ? claimed : OCTETS;
    return attachment(
      cx,
      { chat, id },
      { name, mediaType, photo, size: s.isCount(size) ? size : undefined },
    );
  });
}
