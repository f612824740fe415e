import assert from "node:assert/strict";
import { resolveObjectURL } from "node:buffer";
import { test } from "node:test";
import { pictureUrl } from "../src/lib/files.ts";
import { clean, fileName, linkify } from "../src/lib/text.ts";

const links = (text: string) => linkify(text).filter(({ href }) => href);

test("a name cannot hide or reorder text", () => {
  assert.equal(clean("An\u202ena\u2069\u200b\n B\u0000"), "Anna B");
  assert.equal(clean("\u3164\u200d\u2800"), "");
  assert.equal(clean(`x${"\u0301".repeat(500)}`).length, 5);
  assert.equal([...clean("😀".repeat(1e6))].length, 128);
  for (const name of ["می\u200cخواهم", "👩\u200d🚀", "Zoë 李"]) assert.equal(clean(name), name);
});

test("a file's name shows its real extension, and has no path", () => {
  assert.equal(fileName("photo\u202egnp.exe"), "photognp.exe");
  assert.equal(fileName("../../.bashrc"), "_.._.bashrc");
  assert.match(fileName(`a.pdf${"_".repeat(500)}.exe`), /^.{116}\.exe$/);
  assert.equal(fileName(".."), "file");
});

test("only http and https become links, and each shows where it leads", () => {
  const hostile =
    "javascript:alert(1) data:text/html,x file:///etc https://bank.example@evil.example http://[";
  assert.deepEqual(links(hostile), []);
  assert.equal(links("https://аpple.com")[0]!.text, "https://xn--pple-43d.com/");
  assert.equal(links("https://evil.example/\u202emoc.knab")[0]!.text, "https://evil.example/");
  const text = "See (https://a.example/x), and https://b.example/y_(z).";
  assert.deepEqual(
    links(text).map(({ href }) => href),
    ["https://a.example/x", "https://b.example/y_(z)"],
  );
  assert.equal(
    linkify(text)
      .map((span) => span.text)
      .join(""),
    text,
  );
});

test("a picture's URL has the type that its bytes prove, never the claimed one", async () => {
  const svg = '<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>';
  assert.equal(await pictureUrl(new Blob([svg], { type: "image/png" })), undefined);
  const polyglot = await pictureUrl(
    new Blob(["GIF89a<script>alert(1)</script>"], { type: "text/html" }),
  );
  assert.equal(resolveObjectURL(polyglot!)!.type, "image/gif");
});
