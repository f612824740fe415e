import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { get, type IncomingMessage } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";

const dir = mkdtempSync(join(tmpdir(), "quorate-web-"));
after(() => rmSync(dir, { recursive: true }));
const script = (name: string) => join(import.meta.dirname, "../scripts", name);

function trustFile(home: string): string {
  const authorities = [{ sign_in_urls: ["https://id.example/path"] }];
  writeFileSync(
    join(dir, "trust.json"),
    JSON.stringify({ homes: [{ urls: [home] }], authorities }),
  );
  return join(dir, "trust.json");
}

test("the headers allow only the home and the sign-in service", async () => {
  const app = join(import.meta.dirname, "../public");
  const configure = (home: string) =>
    promisify(execFile)(process.execPath, [
      script("configure.mjs"),
      "--trust",
      trustFile(home),
      "--app",
      app,
      "--out",
      join(dir, "site"),
    ]);
  await configure("https://home.example:8443");
  for (const name of ["_headers", "nginx.conf"]) {
    const expected =
      "connect-src 'self' https://home.example:8443 https://id.example; frame-ancestors 'none'";
    assert.ok(readFileSync(join(dir, "site", name), "utf8").includes(expected));
  }
  for (const home of ["http://home.example", "https://a;script-src", "https://*"]) {
    await assert.rejects(configure(home), /must be an https address/);
  }
});

test("the trial server answers only its own name, and relays only for the app", async (t) => {
  const server = spawn(process.execPath, [
    script("serve.mjs"),
    "--trust",
    trustFile("https://127.0.0.1:1"),
    "--port",
    "0",
  ]);
  t.after(() => server.kill());
  const [line] = await Promise.race([once(server.stdout, "data"), once(server.stderr, "data")]);
  const { origin, port } = new URL(/http:\S+/.exec(String(line))?.[0] ?? assert.fail(String(line)));
  async function status(url: string, headers: Record<string, string>) {
    const [response] = (await once(get(url, { headers }), "response")) as [IncomingMessage];
    return response.resume().statusCode;
  }
  assert.equal(await status(`http://127.0.0.1:${port}/`, { host: `localhost:${port}` }), 200);
  assert.equal(await status(`http://127.0.0.1:${port}/`, { host: `evil.example:${port}` }), 421);

  const { home } = (await (await fetch(`${origin}/config.json`)).json()) as { home: string[] };
  assert.equal(await status(`${home[0]}/v1/status`, { origin: "https://evil.example" }), 403);
  // Nothing listens at the home's address, so a request that is passed on fails.
  await assert.rejects(status(`${home[0]}/v1/status`, { origin }), /socket hang up/);
});
