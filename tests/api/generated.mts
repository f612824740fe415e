// Uses the types of openapi-typescript, in the chat that generated.py has made.
import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { paths } from "./home.js";

const { HOME_URL, CHAT = "", OBJECT, TOKEN } = process.env;
const home = createClient<paths>({ baseUrl: HOME_URL, headers: { authorization: `Bearer ${TOKEN}` } });
const params = { path: { chat: CHAT } };

const body = { messages: [{ idempotency_key: "typescript", content: { text: "hello" } }] };
const sent = await home.POST("/v1/chats/{chat}/messages", { params, body });
assert.equal(sent.data?.messages[0]?.id, 2);
const page = await home.GET("/v1/chats/{chat}/messages", { params });
assert.equal(page.data?.messages[1]?.content["text"], "hello");
const listed = await home.GET("/v1/chats/{chat}/objects", { params });
const id: string | undefined = listed.data?.objects[0]?.id;
assert.equal(id, OBJECT);
