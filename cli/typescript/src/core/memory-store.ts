import type { DeviceKey, Store } from "../api/accounts.ts";
import { generateKey, keyOf } from "./statement.ts";
import { Queues } from "./tasks.ts";

/** A store that ends with the page or process, for tests and for guests. */
export function memoryStore(): Store {
  const [values, keys, locks] = [
    new Map<string, unknown>(),
    new Map<string, DeviceKey>(),
    new Queues(),
  ];
  return {
    get: async (name) => structuredClone(values.get(name)),
    async set(name, value) {
      keys.delete(name);
      values.set(name, structuredClone(value));
    },
    async createKey(name) {
      const { privateKey, publicKey } = await generateKey();
      const key = keyOf(privateKey, publicKey);
      keys.set(name, key);
      return key;
    },
    getKey: async (name) => keys.get(name),
    lock: (name, work) => locks.run(name, work),
    async clear() {
      values.clear();
      keys.clear();
    },
  };
}
