import assert from "node:assert/strict";
import { test } from "node:test";
import { FORMAT, IDENTITY, loadIdentity } from "../../src/accounts/deployment.ts";
import { memoryStore } from "../../src/core/memory-store.ts";

test("a store of another version is refused", async () => {
  const [store, identity] = [memoryStore(), { account: "a", keyName: "key", expiresMs: 0 }];
  await store.createKey("key");
  await store.set(IDENTITY, identity);
  await assert.rejects(loadIdentity(store), /before 0\.2\.0/);
  await store.set(IDENTITY, { ...identity, format: FORMAT + 1 });
  await assert.rejects(loadIdentity(store), /a later version/);
  await store.set(IDENTITY, { ...identity, format: FORMAT });
  assert.equal((await loadIdentity(store))?.account, "a");
});
