import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fold } from "../../src/accounts/names.ts";

test("usernames fold as in the published vectors", () => {
  const file = new URL("../../../../docs/api/vectors/usernames.json", import.meta.url);
  for (const { typed, username, folded } of JSON.parse(readFileSync(file, "utf8")).valid)
    assert.deepEqual([fold(typed), fold(username)], [folded, folded]);
});
