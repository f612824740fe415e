import { link, mkdir, open, readFile, readdir, rename, rm, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { FORMAT, IDENTITY, type Identity, requireFormat } from "../accounts/deployment.ts";
import type { Store } from "../api/accounts.ts";
import { hex, random, unhex } from "../core/bytes.ts";
import { invalid } from "../core/shape.ts";
import { keyFromSeed } from "../core/statement.ts";
import { Queues, sleep } from "../core/tasks.ts";

const SUFFIX = ".quorate.json";
const LOCK_POLL_MS = 50;
/** Locks of this process, for all stores. A lock file with its own id is therefore stale. */
const locks = new Queues();

const hasErrorCode = (error: unknown, code: string) => (error as { code?: string }).code === code;
const tolerating =
  (code: string) =>
  (error: unknown): undefined => {
    if (!hasErrorCode(error, code)) throw error;
  };

/** Reads a file that only its owner may read. */
async function readPrivate(path: string): Promise<unknown> {
  const file = await open(path).catch(tolerating("ENOENT"));
  if (!file) return undefined;
  try {
    if (process.platform !== "win32" && (await file.stat()).mode & 0o077) {
      throw invalid(`others can read ${path}; run chmod 600 on it`, "store_permissions");
    }
    return JSON.parse(await file.readFile("utf8"));
  } finally {
    await file.close();
  }
}

function isRunning(pid: number): boolean {
  try {
    return pid > 0 && pid !== process.pid && process.kill(pid, 0);
  } catch (error) {
    return hasErrorCode(error, "EPERM");
  }
}

async function withLockFile<T>(path: string, work: () => Promise<T>): Promise<T> {
  // A link makes the file appear together with its content.
  const own = `${path}.${process.pid}`;
  await writeFile(own, String(process.pid));
  try {
    while (!(await link(own, path).then(() => true, tolerating("EEXIST")))) {
      const holder = await readFile(path, "utf8").catch(tolerating("ENOENT"));
      if (holder !== undefined && !isRunning(Number(holder))) await rm(path, { force: true });
      else await sleep(LOCK_POLL_MS);
    }
  } finally {
    await rm(own, { force: true });
  }
  return work().finally(() => rm(path, { force: true }));
}

/**
 * A store in a directory, which processes of one machine can share.
 *
 * Node has no place for a key that cannot be read. Whoever can read the directory can act as the
 * device until it is revoked, so its files have mode 0600.
 */
export function fileStore(directory: string): Store {
  const pathOf = (name: string) => resolve(directory, name.replace(/[^\w-]/g, ".") + SUFFIX);
  const prepare = () => mkdir(directory, { recursive: true, mode: 0o700 });
  const store: Store = {
    get: (name) => readPrivate(pathOf(name)),
    async set(name, value) {
      if (value === undefined) return rm(pathOf(name), { force: true });
      await prepare();
      const temporary = pathOf(hex(random(8)));
      await writeFile(temporary, JSON.stringify(value), { mode: 0o600, flush: true });
      await rename(temporary, pathOf(name));
      if (process.platform === "win32") return;
      const parent = await open(directory);
      await parent.sync().finally(() => parent.close());
    },
    async createKey(name) {
      const seed = random(32);
      await store.set(name, { seed: hex(seed) });
      return keyFromSeed(seed);
    },
    async getKey(name) {
      const stored = (await store.get(name)) as { seed: string } | undefined;
      return stored && keyFromSeed(unhex(stored.seed));
    },
    lock: (name, work) =>
      locks.run(pathOf(name), async () => {
        await prepare();
        return withLockFile(`${pathOf(name)}.lock`, work);
      }),
    async clear() {
      await prepare();
      for (const name of await readdir(directory)) {
        if (name.endsWith(SUFFIX)) await rm(join(directory, name), { force: true });
      }
    },
  };
  return store;
}

interface Keystore {
  format: unknown;
  account: string;
  device: { seed?: string };
}

/** Uses the device of a keystore that `quorate login` made. The SDK's own state goes into its `sdk/`. */
export async function keystore(directory: string): Promise<Store> {
  const file = (await readPrivate(join(directory, "device.json"))) as Keystore | undefined;
  if (file) requireFormat(file.format, `the keystore ${directory}`);
  const seed = file?.device.seed;
  if (!seed) throw invalid(`${directory} has no device key, or one under a passphrase`, "keystore");
  const [store, key] = [fileStore(join(directory, "sdk")), await keyFromSeed(unhex(seed))];
  const keyName = `keystore/${key.publicKey}`;
  if (((await store.get(IDENTITY)) as Identity | undefined)?.keyName !== keyName) {
    // The first `signIn` reads the home and the true expiry from the account's chain.
    await store.set(IDENTITY, {
      format: FORMAT,
      account: file.account,
      keyName,
      expiresMs: 0,
    } satisfies Identity);
  }
  return { ...store, getKey: async (name) => (name === keyName ? key : store.getKey(name)) };
}
