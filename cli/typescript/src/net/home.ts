// Calls one home as one device, under the narrowest grant that works.

import { type Bytes, hex, random } from "../core/bytes.ts";
import { type Shape, malformed } from "../core/shape.ts";
import { hasCode } from "../core/tasks.ts";
import { HEARTBEAT_MS, readEvents } from "./events.ts";
import { type Access, type Epochs, type Grant, type Grants, NO_EPOCH, union } from "./grants.ts";
import { type Nodes, readJson } from "./nodes.ts";
import { ProblemError } from "./problem.ts";

/** Refusals of a call's grants, after which it fails. */
const REFUSALS_MAX = 8;
const NEEDS_FRESH_GRANT = [
  "grant_expired",
  "grant_not_yet",
  "grant_ceiling_spent",
  "grant_id_reused",
];

export interface Call {
  /** `GET` by default, and `POST` with a body. */
  method?: string;
  path: string;
  query?: Record<string, string | number | undefined>;
  json?: unknown;
  bytes?: Bytes;
  headers?: Record<string, string>;
  /** Its `epochs` are a guess. The home names the right ones if it is wrong. */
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
    const body = call.bytes ?? (call.json === undefined ? undefined : JSON.stringify(call.json));
    const method = call.method ?? (body ? "POST" : "GET");
    const query = Object.entries(call.query ?? {}).filter(([, value]) => value !== undefined);
    const search = String(new URLSearchParams(query as string[][]));
    const path = search ? `${call.path}?${search}` : call.path;
    const writes = method !== "GET" && !/\/(plan|search)$/.test(path);
    const isTransfer = !!(call.bytes ?? call.headers?.range);
    const fixed = { method, path, body, writes, isTransfer, signal: call.signal, read };
    let { access } = call;
    let needed: Epochs | undefined;
    let grant: Grant | undefined;
    let refused: Grant | undefined;
    for (let refusals = 0; ; refusals++) {
      const request = hex(random(16));
      const headers = async () => ({
        authorization: await (grant = this.#grants.get(access, refused)).authorization,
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
        const asked = error instanceof ProblemError ? error.epochs : undefined;
        if (asked && asked.from <= asked.to && asked.to < NO_EPOCH && access.chats.length === 1) {
          access = { ...access, epochs: (needed = union(needed, asked)) };
        } else if (hasCode(error, ...NEEDS_FRESH_GRANT) && refusals < REFUSALS_MAX / 2)
          refused = grant;
        else if (!(await this.#onSettled(error))) throw error;
      }
    }
  }
}
