import { type ErrorKind, QuorateError } from "@quorate/sdk";
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { BY_CODE, BY_KIND } from "../src/lib/error-texts.ts";
import { PlainError, explain, technicalDetail } from "../src/lib/errors.ts";

const ROOT = new URL("../../../", import.meta.url);
const read = (path: string) => readFileSync(new URL(path, ROOT), "utf8");
const sourcesIn = (folder: string) =>
  readdirSync(new URL(folder, ROOT), { recursive: true, encoding: "utf8" })
    .filter((name) => /\.(rs|tsx?)$/.test(name))
    .map((name) => ({ name, text: read(`${folder}/${name}`) }));
const captured = (text: string, pattern: RegExp) =>
  [...text.matchAll(pattern)].map((match) => match[1]!);

const SDK = sourcesIn("cli/typescript/src").map(({ text }) => text);
const CODES = [
  ...captured(read("engine/protocol/src/code.rs"), / = "(\w*)",/g),
  ...captured(read("engine/signin/src/refusal.rs"), / = "(\w+)",/g),
  ...captured(SDK.join(), /QuorateError\(\s*"\w+",\s*"(\w+)"/g),
  ...captured(SDK.join(), /invalid\((?:`[^`]*`|[^;]*?),\s*"(\w+)",?\s*\)/g),
  ...BY_CODE.keys(),
  "of_next_year",
  "constructor",
].flatMap((code) => [code, `statement_${code}`]);

const SERVER = "epoch 7 of chat 3f2a9c01d4 needs `old` in the grant";
const JARGON = /epoch|grant|statement|shard|quorum|undefined|[_`]|[0-9a-f]{8}/i;

function assertPlain(text: string): void {
  assert.doesNotMatch(text, JARGON);
  assert.match(text, /^[A-Z].*\. [A-Z].*\.$/, "what happened, and then what to do");
}

test("every code of every kind gives a plain sentence and a next step", () => {
  for (const code of ["quorum_refused", "name_taken", "chat_unconfirmed", "unsafe_number"])
    assert.ok(CODES.includes(code), code);
  for (const kind of Object.keys(BY_KIND) as ErrorKind[]) {
    for (const code of CODES) {
      const error = new QuorateError(kind, code, SERVER, { nextStep: SERVER });
      assertPlain(explain(error));
      assert.equal(technicalDetail(error), `${code}: ${SERVER}`);
    }
  }
  for (const thrown of [new TypeError(SERVER), SERVER, undefined]) assertPlain(explain(thrown));
  assert.throws(() => assertPlain(`Sorry. ${SERVER}.`));
});

test("each code with a text of its own is one that a server or the SDK has", () => {
  const folders = [
    "engine/authz/src",
    "engine/home/src",
    "engine/protocol/src",
    "engine/signin/src",
  ];
  const rust = [...folders, "cli/signin/src"].flatMap(sourcesIn).map(({ text }) => text);
  const all = [...rust, ...SDK].join();
  for (const code of BY_CODE.keys()) {
    // The SDK puts `login_` before the reason of a failed login.
    const spellings = [code, code.replace(/^login_/, "")].map((each) => `"${each}"`);
    const variant = code.replace(/(?:^|_)(.)/g, (_, letter: string) => letter.toUpperCase());
    assert.ok(new RegExp(`${spellings.join("|")}|^    ${variant}\\b`, "m").test(all), code);
  }
});

test("the app's own failures keep their words", () => {
  assert.equal(explain(new PlainError("No. Stop.")), "No. Stop.");
  for (const { name, text } of sourcesIn("cli/web/src"))
    assert.ok(!text.includes("new Error("), `${name} must throw a PlainError`);
});
