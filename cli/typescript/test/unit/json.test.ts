import assert from "node:assert/strict";
import { test } from "node:test";
import { CHAT, sessionAt, stored } from "./fake-home.ts";

test("a value that JSON would change is refused before any request", async () => {
  const { me, asked } = await sessionAt(() => stored());
  const message = (await me.chat(CHAT).message(1))!;
  const changed = [NaN, Infinity, 1n, new Date(), new Map(), [undefined], () => 1, Object(1)];
  for (const value of [...changed, new Uint8Array(1), 2 ** 53]) {
    const code = value === 2 ** 53 ? "unsafe_number" : "not_json";
    const content = { deep: [{ value }] };
    await assert.rejects(me.chat(CHAT).append(content), { code });
    await assert.rejects(me.chat(CHAT).send(content), { code });
    await assert.rejects(message.replace(content), { code });
    await assert.rejects(message.edit(content), { code });
  }
  await assert.rejects(me.chat(CHAT).append([] as never), { code: "not_json" });
  assert.ok(asked.every(({ method }) => method === "GET"));
  me.close();
});

test("another member's number does not block a rename", async () => {
  const { me, asked } = await sessionAt(({ method }) =>
    method === "GET"
      ? stored({ id: 0, content: { x: 1e20 } })
      : { epochs: [], is_admin: true, pending: false, id: 0, revision: 1, at_ms: 1 },
  );
  await me.chat(CHAT).rename("New");
  assert.equal(asked.find(({ method }) => method === "PUT")?.body.content.name, "New");
  me.close();
});

test("a number beyond 2^53 keeps its digits, unless a home would round it", async () => {
  const content = '{"n":[9007199254740993,1e+20,9007199254740991],"text":":9007199254740993"}';
  const text = JSON.stringify(stored({ content: 0 })).replace(
    '"content":0',
    `"content":${content}`,
  );
  const { me } = await sessionAt(() => new Response(text));
  const message = (await me.chat(CHAT).message(1))!;
  assert.deepEqual(
    [JSON.stringify(message.content), JSON.stringify(message.json())],
    [content, content],
  );
  await assert.rejects(message.edit({ n: JSON.rawJSON(String(2n ** 64n)) }), {
    code: "unsafe_number",
  });
  me.close();
});
