// Node's own `fetch` cannot be given a CA, and a deployment usually has private ones.

import * as http from "node:http";
import * as https from "node:https";
import type { Trust } from "../core/trust.ts";

/** Errors of a certificate that the given CAs did not issue. */
const UNKNOWN_ISSUER = /^(UNABLE_TO_(VERIFY_LEAF|GET_ISSUER)|SELF_SIGNED_CERT|DEPTH_ZERO_SELF)/;

function bodyOf(reply: http.IncomingMessage): ReadableStream<Uint8Array> {
  const parts = reply[Symbol.asyncIterator]();
  return new ReadableStream({
    async pull(controller) {
      const { done, value } = await parts.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
    cancel: () => void reply.destroy(),
  });
}

function send(url: URL, init: RequestInit, agent: https.Agent | undefined): Promise<Response> {
  const { method = "GET", signal, body } = init;
  const options = {
    method,
    agent,
    signal: signal ?? undefined,
    headers: Object.fromEntries(new Headers(init.headers)),
  };
  return new Promise((resolve, reject) => {
    const request = (agent ? https : http).request(url, options, (reply) => {
      const status = reply.statusCode ?? 0;
      // Redirects are not followed, because they would take the grant along.
      if (status < 200 || status > 599 || (status >= 300 && status < 400)) {
        return request.destroy(new Error(`${url.origin} answered with status ${status}`));
      }
      const headers = Object.entries(reply.headers).map(([name, value]): [string, string] => [
        name,
        String(value),
      ]);
      const isEmpty = status === 204 || status === 205;
      if (isEmpty) reply.resume();
      return resolve(new Response(isEmpty ? null : bodyOf(reply), { status, headers }));
    });
    request.on("error", reject).end(body ?? undefined);
  });
}

/** Trusts the system's CAs, and each company's own CA for the addresses that the trust file lists for it. */
export function fetchTrusting({ homes, authorities }: Trust): typeof fetch {
  const system = new https.Agent({ keepAlive: true });
  const own = new Map<string, https.Agent>();
  for (const { urls, ca_pem: ca } of [
    ...homes,
    ...authorities.map((each) => ({ ...each, urls: each.sign_in_urls })),
  ]) {
    if (!ca) continue;
    const agent = new https.Agent({ keepAlive: true, ca });
    for (const url of urls ?? []) own.set(new URL(url).origin, agent);
  }
  return async (address, init = {}) => {
    const url = new URL(String(address));
    if (url.protocol === "http:") return send(url, init, undefined);
    const agent = own.get(url.origin) ?? system;
    try {
      return await send(url, init, agent);
    } catch (error) {
      if (agent === system || !UNKNOWN_ISSUER.test((error as { code?: string }).code ?? ""))
        throw error;
      // Nothing was sent. The address may have a public certificate.
      const response = await send(url, init, system);
      own.delete(url.origin);
      return response;
    }
  };
}
