import { ROOT } from "@quorate/harness";
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { gzipSync } from "node:zlib";

it("the app's files together are at most 200 kB with gzip", (t) => {
  const entries = readdirSync(join(ROOT, "cli/web/dist"), { recursive: true, withFileTypes: true });
  const files = entries.filter((entry) => entry.isFile());
  assert(files.some((file) => file.name.endsWith(".js")));
  const sizes = files.map(
    (file) => gzipSync(readFileSync(join(file.parentPath, file.name))).length,
  );
  const bytes = sizes.reduce((a, b) => a + b);
  t.diagnostic(`${bytes} bytes`);
  assert(bytes <= 200_000);
});
