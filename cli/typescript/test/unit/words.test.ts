import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { excerpt, matcher, normalize, searchedText } from "../../src/core/words.ts";
import { chatAt, inbox, row, sessionAt, stored } from "./fake-home.ts";

const file = new URL("../../../../docs/api/vectors/search.json", import.meta.url);
const { searches, blocks, new_in_unicode_18 } = JSON.parse(readFileSync(file, "utf8"));

test("words find the excerpts in the vectors", () => {
  for (const { words, content, excerpt: expected } of searches) {
    const text = searchedText(content);
    const spans = excerpt(text, words).map(({ text, match }) => (match ? `<${text}>` : text));
    assert.equal(matcher(words)(text) ? spans.join("") : null, expected, `${words} in ${text}`);
  }
});

test("whole blocks of Unicode are normalised as in the vectors", () => {
  for (const { first, last, sha256 } of blocks) {
    const hash = createHash("sha256");
    for (let point = parseInt(first, 16); point <= parseInt(last, 16); point++)
      if (!new_in_unicode_18.includes(point.toString(16).padStart(4, "0")))
        hash.update(normalize(`a${String.fromCodePoint(point)}z`));
    assert.equal(hash.digest("hex"), sha256, `from U+${first}`);
  }
});

test("only a letter or a digit hides the word after it", () => {
  const matches = matcher("word");
  for (let point = 0; point <= 0x10ffff; point++) {
    const char = String.fromCodePoint(point);
    if (!/[\p{Lu}\p{Ll}\p{Lt}\p{Lo}\p{Nd}\p{Cn}\p{Co}\p{Cs}]/u.test(char))
      assert.ok(matches(`${char}word`), char);
  }
});

test("a word is found at the end of a text of a mebibyte", () => {
  for (const filler of ["x ", "я", "№", "e\u0301"]) {
    const text = `${filler.repeat(2 ** 20 / Buffer.byteLength(filler))} Late`;
    assert.ok(matcher("late")(text));
    const [lead, ...rest] = excerpt(text, "late");
    assert.deepEqual(
      [lead?.text, rest],
      [`…${text.slice(-44, -4)}`, [{ text: "Late", match: true }]],
    );
  }
});

test("a search passes the number of edits on, and is incomplete after an edit", async () => {
  const steps = [
    { next: "0:5", edits: 3, skipped: [] },
    { edits: 4, skipped: [{ code: "revision_mismatch" }] },
  ];
  const { me, asked } = await sessionAt(({ path }) =>
    path === "/v1/sync" ? inbox(row()) : { hits: [], keys_fetched: 0, ...steps.shift() },
  );
  const { complete, skipped } = await me.search("tea");
  assert.deepEqual([complete, skipped[0]?.code], [false, "revision_mismatch"]);
  assert.deepEqual(
    asked.flatMap(({ body }) => (body ? [[body.after, body.edits]] : [])),
    [
      [undefined, undefined],
      ["0:5", 3],
    ],
  );
  me.close();
});

test("a search for titles reads 100 at a time, no request's, and sends no word", async () => {
  const group = (n: number) => chatAt("ae", "group", n.toString(16).padStart(64, "0"));
  const rows = Array.from({ length: 130 }, (_, n) => row({ ...group(n), last_ms: 1000 - n }));
  const request = row({ ...group(999), mark: undefined, last_ms: 2000 });
  const { me, asked } = await sessionAt(({ path }) => {
    if (path === "/v1/sync") return inbox(request, ...rows);
    const n = rows.findIndex(({ chat }) => path.includes(chat));
    return stored({ id: 0, content: { name: n % 60 > 0 ? "Work" : `Sœurs №${n}` } });
  });
  const reads = () => asked.filter(({ path }) => path.endsWith("/messages/0")).length;
  const search = async () => {
    const { hits, unsearched, more } = await me.searchTitles("soeur");
    return [hits.map(({ title }) => title).join(), unsearched, more, reads()];
  };
  assert.deepEqual(await search(), ["Sœurs №0,Sœurs №60", 30, true, 100]);
  assert.deepEqual(await search(), ["Sœurs №0,Sœurs №60,Sœurs №120", 0, false, 130]);
  assert(!asked.some(({ path, query, body }) => /soeur/.test(path + query + JSON.stringify(body))));
  me.close();
});
