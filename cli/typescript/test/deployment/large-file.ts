// Sends a file and reads it back, in a process of its own. Prints the peak growth of its memory.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { Quorate, keystore, openFile } from "../../src/node/index.ts";

const [trustFile = "", directory = "", path = ""] = process.argv.slice(2);
const trust = readFileSync(trustFile, "utf8");
const q = await Quorate.connect(JSON.parse(trust).homes[0].urls, {
  trust,
  store: await keystore(directory),
});
const chat = await (await q.signIn()).createGroup("large", { kind: "own" });

let peak = 0;
const used = () => {
  // The second collection frees the buffers of the objects that the first one found dead.
  gc!();
  gc!();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  return heapUsed + arrayBuffers;
};
const before = used();
const measure = () => (peak = Math.max(peak, used() - before));

const onProgress = (sent: number) => sent % (8 << 20) === 0 && measure();
const sent = await chat.send({}, { files: [await openFile(path)], onProgress });
const hash = createHash("sha256");
for await (const part of sent.files[0]!.stream()) {
  hash.update(part);
  measure();
}
console.log(JSON.stringify({ peak, hash: hash.digest("hex") }));
