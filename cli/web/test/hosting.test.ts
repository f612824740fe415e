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

function trustFile(...urls: string[]): string {
  const homes = urls.map((url, index) => ({ name: ["ae", "us"][index], urls: [url] }));
  const authorities = [{ sign_in_urls: ["https://id.example/path"] }];
  writeFileSync(join(dir, "trust.json"), JSON.stringify({ homes, authorities }));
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

test("the headers and the settings have every home", async () => {
  const configure = (...more: string[]) =>
    promisify(execFile)(process.execPath, [
      script("configure.mjs"),
      ...["--trust", trustFile("https://ae.example", "https://us.example")],
      ...["--app", join(import.meta.dirname, "../public"), "--out", join(dir, "both"), ...more],
    ]);
  await configure("--home", "us=https://cdn.example");
  const read = (name: string) => readFileSync(join(dir, "both", name), "utf8");
  assert.match(
    read("_headers"),
    /connect-src 'self' https:..ae.example https:..cdn.example https:..id.example;/,
  );
  assert.deepEqual(JSON.parse(read("config.json")).homes, {
    ae: ["https://ae.example"],
    us: ["https://cdn.example"],
  });
  for (const home of ["https://cdn.example", "eu=https://cdn.example"])
    await assert.rejects(configure("--home", home), /must begin with one of ae=, us=/);
});

test("the trial server answers only its own name, and relays only for the app", async (t) => {
  const server = spawn(process.execPath, [
    script("serve.mjs"),
    "--trust",
    trustFile("https://127.0.0.1:1", "https://127.0.0.1:2"),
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

  const config = await fetch(`${origin}/config.json`);
  const { homes } = (await config.json()) as { homes: Record<string, string[]> };
  assert.deepEqual(Object.keys(homes), ["ae", "us"]);
  for (const relay of Object.values(homes).flat()) {
    assert.ok(config.headers.get("content-security-policy")?.includes(relay));
    assert.equal(await status(`${relay}/v1/status`, { origin: "https://evil.example" }), 403);
    // Nothing listens at the home's address, so a request that is passed on fails.
    await assert.rejects(status(`${relay}/v1/status`, { origin }), /socket hang up/);
  }
});
