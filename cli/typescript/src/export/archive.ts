// An export's files, with the hashes and the signature that `quorate account verify-export` checks.

import { blake3 } from "@noble/hashes/blake3.js";
import { hex, utf8 } from "../core/bytes.ts";
import { QuorateError } from "../api/errors.ts";
import type { Context } from "../chats/context.ts";
import * as s from "../core/shape.ts";
import { EXPORT, signedBytes, statementShape, verify } from "../core/statement.ts";
import { linesOf } from "./source.ts";
import { type ZipEntry, ZipWriter, readZip } from "./zip.ts";

const HASHES = "BLAKE3SUMS";
const SIGNATURE = "signature.json";
/** The path of each file that a later export may copy, by its version. */
const VERSIONS = "resume.json";

export interface ArchiveFile {
  path: string;
  parts: AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
  /** The length, if it is known beforehand. */
  size?: number;
}

export const jsonFile = (path: string, value: unknown): ArchiveFile => ({
  path,
  parts: [linesOf([value], 2)],
});

export class ArchiveWriter {
  readonly #zip: ZipWriter;
  readonly #hashes: string[] = [];
  readonly #versions: Record<string, string> = {};

  constructor(sink: (bytes: Uint8Array) => Promise<void>) {
    this.#zip = new ZipWriter(sink);
  }

  get length(): number {
    return this.#zip.length;
  }

  /** Adds a file. If its source fails, it has what came before. */
  async add({ path, parts, size }: ArchiveFile, onPart?: (bytes: number) => void): Promise<void> {
    const hash = blake3.create();
    async function* hashed() {
      for await (const part of parts) {
        hash.update(part);
        yield part;
        onPart?.(part.length);
      }
    }
    await this.#zip
      .add(path, hashed(), size)
      .finally(() => this.#hashes.push(`${hex(hash.digest())}  ${path}\n`));
  }

  /** Lets a later export copy a complete file. `version` must change whenever its content does. */
  noteVersion(version: string, path: string): void {
    this.#versions[version] = path;
  }

  async finish({ trust, account, sign }: Context): Promise<void> {
    await this.add(jsonFile(VERSIONS, this.#versions));
    const lines = utf8(this.#hashes.join(""));
    const hashes = hex(blake3(lines));
    const fields = { deployment: trust.deployment, account, made_ms: Date.now(), hashes };
    await this.#zip.add(HASHES, [lines]);
    await this.#zip.add(SIGNATURE, jsonFile(SIGNATURE, await sign(EXPORT, fields)).parts);
    await this.#zip.finish();
  }
}

/** Returns undefined if the file cannot be read. */
async function hashOf(file: ZipEntry, signal: AbortSignal): Promise<string | undefined> {
  const hash = blake3.create();
  try {
    for await (const part of file.parts()) {
      signal.throwIfAborted();
      hash.update(part);
    }
  } catch {
    signal.throwIfAborted();
    return undefined;
  }
  return hex(hash.digest());
}

async function textOf(file: ZipEntry): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const part of file.parts()) text += decoder.decode(part, { stream: true });
  return text + decoder.decode();
}

/** Returns the undamaged file of this version, if an earlier archive has one. */
export type FindFile = (version: string, signal: AbortSignal) => Promise<ArchiveFile | undefined>;

/** Opens an earlier archive. Its files get a new signature, so this device must have signed them. */
export async function openArchive(zip: Blob, cx: Context, signal: AbortSignal): Promise<FindFile> {
  try {
    const files = await readZip(zip);
    const [signature, sums, index] = [SIGNATURE, HASHES, VERSIONS].map((path) =>
      files.get(path)!,
    ) as [ZipEntry, ZipEntry, ZipEntry];
    const { payload, signatures } = s.parse(await textOf(signature), statementShape, SIGNATURE);
    const signed = JSON.parse(payload);
    const lines = (await textOf(sums)).split("\n");
    const hashes = new Map(lines.map((line) => [line.slice(66), line.slice(0, 64)]));
    const bytes = signedBytes(EXPORT, cx.trust.deployment, payload);
    const isOwn =
      (await verify(cx.key.publicKey, bytes, signatures[0]!.signature)) &&
      signed.account === cx.account &&
      signed.hashes === (await hashOf(sums, signal)) &&
      hashes.get(VERSIONS) === (await hashOf(index, signal));
    if (!isOwn) throw new Error("the signature does not fit");
    const versions: Record<string, string> = JSON.parse(await textOf(index));
    return async (version, signal) => {
      const path = versions[version] ?? "";
      const file = files.get(path);
      const hash = file && (await hashOf(file, signal));
      const isIntact = file && hash !== undefined && hash === hashes.get(path);
      return isIntact ? { path, parts: file.parts(), size: file.size } : undefined;
    };
  } catch (cause) {
    signal.throwIfAborted();
    const what = "the earlier archive is damaged, or is not an export of this device";
    throw new QuorateError("invalid", "export_changed", what, {
      nextStep: "choose another file, or export without it",
      cause,
    });
  }
}
