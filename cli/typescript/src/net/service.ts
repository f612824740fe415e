// Calls an authority's sign-in service (`docs/sign-in-protocol.md`).

import type { DeviceKey } from "../api/accounts.ts";
import { QuorateError } from "../api/errors.ts";
import * as s from "../core/shape.ts";
import { SIGN_IN, signStatement } from "../core/statement.ts";
import { hasCode } from "../core/tasks.ts";
import type { Clock } from "./clock.ts";
import { type Nodes, readJson } from "./nodes.ts";

const infoShape = s.object({
  deployment: s.hexOf(16),
  authority: s.name,
  providers: s.list(s.object({ name: s.text(), title: s.text(), trial: s.flag })),
  now_ms: s.count,
});

/** Who makes a call. */
export interface Caller {
  key: DeviceKey;
  account?: string | undefined;
  /** Of a fresh login. */
  proof?: string | undefined;
  signal?: AbortSignal | undefined;
}

export class SignInService {
  readonly #nodes: Nodes;
  readonly #deployment: string;
  readonly #clock: Clock;

  constructor(nodes: Nodes, deployment: string, clock: Clock) {
    this.#nodes = nodes;
    this.#deployment = deployment;
    this.#clock = clock;
  }

  get exists(): boolean {
    return this.#nodes.urls.length > 0;
  }

  /** The address in this device's settings. */
  get url(): string | undefined {
    return this.#nodes.urls[0];
  }

  async info() {
    const info = await this.#send({ method: "GET", path: "/v1/service" }, infoShape);
    if (info.deployment !== this.#deployment)
      throw s.invalid("the sign-in service is another deployment's");
    this.#clock.observe(info.now_ms);
    return info;
  }

  async call<T>(caller: Caller, name: string, fields: object, shape: s.Shape<T>): Promise<T> {
    const { key, account, proof, signal } = caller;
    const attempt = async () => {
      const [service, at_ms] = [this.url, this.#clock.now()];
      const payload = { service, at_ms, account, proof, call: { [name]: fields } };
      const body = JSON.stringify(await signStatement(SIGN_IN, this.#deployment, payload, [key]));
      return this.#send({ method: "POST", path: "/v1/calls", body, signal }, shape);
    };
    return attempt().catch(async (error: unknown) => {
      if (!hasCode(error, "clock")) throw error;
      await this.info();
      return attempt();
    });
  }

  async #send<T>(
    request: { method: string; path: string; body?: string; signal?: AbortSignal | undefined },
    shape: s.Shape<T>,
  ): Promise<T> {
    if (!this.exists) {
      throw new QuorateError("invalid", "no_sign_in", "the trust file names no sign-in service", {
        nextStep: "export it again with `quorate trust export --sign-in AUTHORITY=URL`",
      });
    }
    return this.#nodes.send({ ...request, writes: false, read: (reply) => readJson(reply, shape) });
  }
}
