import { openAsBlob } from "node:fs";
import { basename } from "node:path";
import type { FileSource } from "../api/chats.ts";
import { Quorate as Base } from "../quorate.ts";
import { node } from "./platform.ts";

export * from "../index.ts";
export { fileStore, keystore } from "./store.ts";

/** A deployment. In Node it keeps the device in files, and trusts the CAs of the trust file. */
export class Quorate extends Base {
  protected static override platform = node;
}

/** Opens a file for `send` without reading it. A file that changes meanwhile fails to upload. */
export async function openFile(path: string, type = ""): Promise<FileSource> {
  return Object.assign((await openAsBlob(path, { type })) as Blob, { name: basename(path) });
}
