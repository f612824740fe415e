// Calls one home as one device. A refusal never widens a grant.

import { type Bytes, hex, random } from "../core/bytes.ts";
import { claimOf } from "../core/dates.ts";
import { type Shape, malformed } from "../core/shape.ts";
import { hasCode } from "../core/tasks.ts";
import { HEARTBEAT_MS, readEvents } from "./events.ts";
import type { Access, Grant, Grants } from "./grants.ts";
import { type Nodes, readJson } from "./nodes.ts";

/** Refusals of a call's grants, after which it fails. */
const REFUSALS_MAX = 8;
const NEEDS_FRESH_GRANT = ["grant_expired", "grant_not_yet"];

export interface Call {
  /** `GET` by default, and `POST` with a body. */
  method?: string;
  path: string;
  query?: Record<string, string | number | undefined>;
  json?: unknown;
  bytes?: Bytes;
  headers?: Record<string, string>;
  access: Access;
  signal?: AbortSignal | undefined;
}

export const NO_CHAT: Access = { act: "read", chats: [] };

export class Home {
  readonly #nodes: Nodes;
  readonly #grants: Grants;
  readonly #onSettled: (error?: unknown) => Promise<boolean>;

  /** `onSettled` sees the end of each call. It returns whether to repeat a failed one, or throws. */
  constructor(nodes: Nodes, grants: Grants, onSettled: (error?: unknown) => Promise<boolean>) {
    this.#nodes = nodes;
    this.#grants = grants;
    this.#onSettled = onSettled;
  }

  call<T>(call: Call, shape: Shape<T>): Promise<T> {
    return this.send(call, (response) => readJson(response, shape));
  }

  /** Opens a stream of server-sent events. */
  async events(call: Call & { signal: AbortSignal }) {
    const headers = { "quorate-heartbeat-ms": String(HEARTBEAT_MS) };
    const body = await this.send({ ...call, headers }, async (response) => response.body);
    if (!body) throw malformed("a stream has no body");
    return readEvents(body, call.signal);
  }

  async send<T>(call: Call, read: (response: Response) => Promise<T>): Promise<T> {
    // Invalid dates must fail here. In a request they would look like a network failure.
    claimOf(call.access.old);
    const body = call.bytes ?? (call.json === undefined ? undefined : JSON.stringify(call.json));
    const method = call.method ?? (body ? "POST" : "GET");
    const query = Object.entries(call.query ?? {}).filter(([, value]) => value !== undefined);
    const search = String(new URLSearchParams(query as string[][]));
    const path = search ? `${call.path}?${search}` : call.path;
    const writes = method !== "GET" && !/\/(plan|search)$/.test(path);
    const isTransfer = !!(call.bytes ?? call.headers?.range);
    const fixed = { method, path, body, writes, isTransfer, signal: call.signal, read };
    let grant: Grant | undefined;
    let refused: Grant | undefined;
    for (let refusals = 0; ; refusals++) {
      const request = hex(random(16));
      const headers = async () => ({
        authorization: await (grant = this.#grants.get(call.access, refused)).authorization,
        "quorate-request": request,
        ...(body && { "content-type": `application/${call.bytes ? "octet-stream" : "json"}` }),
        ...call.headers,
      });
      try {
        const reply = await this.#nodes.send({ ...fixed, headers });
        void this.#onSettled();
        return reply;
      } catch (error) {
        if (refusals >= REFUSALS_MAX) throw error;
        if (hasCode(error, ...NEEDS_FRESH_GRANT) && refusals < REFUSALS_MAX / 2) refused = grant;
        else if (!(await this.#onSettled(error))) throw error;
      }
    }
  }
}
