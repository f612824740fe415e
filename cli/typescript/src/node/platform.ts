import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { homedir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Platform } from "../accounts/platform.ts";
import { fetchTrusting } from "./fetch.ts";
import { fileStore } from "./store.ts";

const tell = (text: string) => void process.stderr.write(`${text}\n`);

export const node: Platform = {
  store(deployment) {
    const config = process.env.XDG_CONFIG_HOME || join(homedir(), ".config");
    return fileStore(join(config, "quorate", "sdk", deployment));
  },
  fetch: fetchTrusting,

  /** Listens on a loopback port, as RFC 8252 describes. */
  async listen(state, { openLogin = (url) => tell(`To log in, open ${url}`) }) {
    const server = createServer().listen(0, "127.0.0.1");
    const returned = new Promise<URLSearchParams>((resolve) =>
      server.on("request", (request, response) => {
        const parameters = new URLSearchParams(request.url?.replace(/^[^?]*/, ""));
        const isOwn = parameters.get("state") === state;
        response.writeHead(isOwn ? 200 : 404, {
          "content-type": "text/plain",
          connection: "close",
        });
        response.end(isOwn ? "You can close this page, and return to the program.\n" : "");
        if (isOwn) resolve(parameters);
      }),
    );
    await once(server, "listening");
    return {
      returnTo: `http://127.0.0.1:${(server.address() as AddressInfo).port}/login`,
      async receive(url) {
        await openLogin(url, undefined);
        return returned;
      },
      close() {
        server.close();
        server.closeAllConnections();
      },
    };
  },

  takeReturn: () => undefined,
  tell,
  label: `Node.js on ${process.platform}`,
  async ask(question) {
    tell(question);
    const lines = createInterface({ input: process.stdin });
    try {
      for await (const line of lines) return line;
      return undefined;
    } finally {
      lines.close();
    }
  },
};
