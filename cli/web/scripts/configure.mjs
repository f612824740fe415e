// Copies the built app into a folder, and adds the files that belong to one deployment. It changes no built file.

import { cp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { headers, signInUrls } from "./policy.mjs";

const USAGE = "usage: configure.mjs --trust FILE --out DIR [--home URL]... [--app BUILT_DIR]";

try {
  const { values } = parseArgs({
    options: {
      trust: { type: "string" },
      out: { type: "string" },
      home: { type: "string", multiple: true },
      app: { type: "string", default: fileURLToPath(new URL("../dist", import.meta.url)) },
    },
  });
  if (!values.trust || !values.out) throw new Error(USAGE);
  const text = await readFile(values.trust, "utf8");
  const trust = JSON.parse(text);
  if (!signInUrls(trust).length) {
    throw new Error(
      `${values.trust} names no sign-in service; export it with --sign-in AUTHORITY=URL`,
    );
  }
  const home = values.home ?? trust.homes[0].urls;
  const lines = Object.entries(headers(trust, home));
  await cp(values.app, values.out, { recursive: true });
  const write = (name, contents) => writeFile(join(values.out, name), contents);
  await write("trust.json", text);
  await write("config.json", `${JSON.stringify({ home })}\n`);
  await write("_headers", `/*\n${lines.map(([name, value]) => `  ${name}: ${value}\n`).join("")}`);
  await write(
    "nginx.conf",
    lines.map(([name, value]) => `add_header ${name} "${value}" always;\n`).join(""),
  );
  console.log(`Wrote ${values.out}. Serve it with the headers in _headers or nginx.conf.`);
} catch (error) {
  console.error(`error: ${error.message}`);
  process.exit(2);
}
