import type { Store } from "../api/accounts.ts";
import { generateKey, keyOf } from "../core/statement.ts";

const TABLE = "values";

/** A store in the IndexedDB database of this name. Scripts can use its keys, but not read them. */
export function browserStore(database: string): Store {
  let opened: Promise<IDBDatabase> | undefined;
  const open = () =>
    new Promise<IDBDatabase>((resolve, reject) => {
      const request = indexedDB.open(database, 1);
      request.onupgradeneeded = () => request.result.createObjectStore(TABLE);
      request.onerror = () => reject(request.error);
      request.onsuccess = () => {
        const db = request.result;
        db.onclose = db.onversionchange = () => {
          db.close();
          opened = undefined;
        };
        resolve(db);
      };
    });
  const begin = async (mode: IDBTransactionMode) => {
    const used = (opened ??= open());
    try {
      return (await used).transaction(TABLE, mode, { durability: "strict" });
    } catch (error) {
      if (opened === used) opened = undefined;
      throw error;
    }
  };
  const run = async (mode: IDBTransactionMode, ask: (table: IDBObjectStore) => IDBRequest) => {
    // Safari closes the connection of a tab in the background, and may send no event.
    const transaction = await begin(mode).catch(() => begin(mode));
    const request = ask(transaction.objectStore(TABLE));
    return new Promise<unknown>((resolve, reject) => {
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(transaction.error);
    });
  };
  const store: Store = {
    get: (name) => run("readonly", (table) => table.get(name)),
    async set(name, value) {
      await run("readwrite", (table) =>
        value === undefined ? table.delete(name) : table.put(value, name),
      );
    },
    async createKey(name) {
      const pair = await generateKey();
      await store.set(name, pair);
      return keyOf(pair.privateKey, pair.publicKey);
    },
    async getKey(name) {
      const pair = (await store.get(name)) as Awaited<ReturnType<typeof generateKey>> | undefined;
      return pair && keyOf(pair.privateKey, pair.publicKey);
    },
    lock: async (name, work) => navigator.locks.request(`${database}/${name}`, work),
    clear: async () => void (await run("readwrite", (table) => table.clear())),
  };
  return store;
}
