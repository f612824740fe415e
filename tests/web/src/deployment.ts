// A deployment of real `quorate-node` processes on loopback.

import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { parse, stringify } from "smol-toml";
import { publicCertificate } from "./certificate.ts";
import { Process, eventually, program, temporaryDirectory } from "./process.ts";

export const HOME = "ae";
export const SECOND_HOME = "us";
/** Any two of them can open a chat. */
export const CUSTODIANS = ["ch", "is", "sg"] as const;
export const AUTHORITIES = ["id-ee", "id-jp"] as const;

const ENTITIES = {
  ae: "Gulf Hosting LLC",
  us: "Prairie Hosting Inc",
  ch: "Alpine Keys AG",
  is: "Lyklar ehf",
  sg: "Straits Custody Pte",
};

export interface DeploymentOptions {
  /** Adds `SECOND_HOME`. */
  twoHomes?: boolean;
  /** 1 by default. With 3, a home survives the loss of one. */
  homeNodes?: number;
  /** Origins of pages that may call the homes. */
  origins?: string[];
  /** Changes the settings of each node before it starts. */
  configure?: (config: Record<string, any>, cluster: string) => void;
}

interface Layout {
  deployment: string;
  cluster: {
    name: string;
    nodes: { id: number; config: string; peer: string; health: string; client?: string }[];
  }[];
}

/** Reads a TOML file, lets `change` edit it, and writes it back. */
export function editToml(path: string, change: (table: Record<string, any>) => void): void {
  const table = parse(readFileSync(path, "utf8"));
  change(table);
  writeFileSync(path, stringify(table));
}

export class Deployment {
  /** The directory that `quorate --deployment` takes. */
  readonly dir: string;
  /** The deployment's id, in hex. */
  readonly id: string;
  /** The nodes of each home, under a name that their public certificate has. */
  readonly homes: Record<string, string[]>;
  /** Those of `HOME`. */
  readonly homeUrls: string[];
  /** Has the addresses of the homes, and of each sign-in service that was started. */
  readonly trustFile: string;
  readonly #layout: Layout;
  readonly #processes = new Map<string, Process>();
  readonly #signInUrls = new Map<string, string>();

  private constructor(dir: string, homes: readonly string[]) {
    this.dir = dir;
    this.#layout = parse(readFileSync(join(dir, "layout.toml"), "utf8")) as unknown as Layout;
    this.id = this.#layout.deployment;
    const urls = (home: string) =>
      this.#nodes(home).map((n) => `https://localhost:${n.client?.split(":")[1]}`);
    this.homes = Object.fromEntries(homes.map((home) => [home, urls(home)]));
    this.homeUrls = urls(HOME);
    this.trustFile = join(dir, "web-trust.json");
  }

  /** Creates a deployment, starts its nodes, and waits until they are ready. */
  static async start(options: DeploymentOptions = {}): Promise<Deployment> {
    const scratch = temporaryDirectory();
    const [dir, topology] = [join(scratch, "d"), join(scratch, "topology.toml")];
    const cluster = (name: string, entity: string, nodes: number) => {
      return { name, jurisdiction: name, entity, nodes };
    };
    const homes = options.twoHomes ? ([HOME, SECOND_HOME] as const) : ([HOME] as const);
    writeFileSync(
      topology,
      stringify({
        home: homes.map((name) => cluster(name, ENTITIES[name], options.homeNodes ?? 1)),
        custodian: CUSTODIANS.map((name) => cluster(name, ENTITIES[name], 1)),
        policy: { default: { threshold: 2, members: CUSTODIANS, write_margin: 1 } },
        options: { slow_elections: true },
      }),
    );
    await quorate(["deploy", "init", dir, "--topology", topology]);
    const deployment = new Deployment(dir, homes);
    const { chainFile, keyFile } = publicCertificate();
    const all = deployment.#layout.cluster.flatMap((c) => c.nodes.map((n) => [c.name, n] as const));
    for (const [name, node] of all) {
      editToml(join(dir, node.config), (config) => {
        if (name in deployment.homes) {
          config.web = { origins: options.origins ?? [], cert: chainFile, key: keyFile };
        }
        options.configure?.(config, name);
      });
    }
    try {
      await Promise.all(all.map(([name, node]) => deployment.startNode(name, node.id)));
      await deployment.#exportTrust();
    } catch (error) {
      await deployment.stop();
      throw error;
    }
    return deployment;
  }

  /** The text of the trust file. */
  get trust(): string {
    return readFileSync(this.trustFile, "utf8");
  }

  /** Runs `quorate` in this deployment, and returns its output. Throws unless the exit code is 0. */
  quorate(...args: string[]): Promise<string> {
    return quorate(["--deployment", this.dir, ...args]);
  }

  /** Runs `quorate --json`, and parses its output. */
  async json<T = any>(...args: string[]): Promise<T> {
    return JSON.parse(await this.quorate("--json", ...args));
  }

  /** Starts a node that is not running, and waits until it is ready. */
  async startNode(cluster: string, id = 1, env: Record<string, string> = {}): Promise<void> {
    const node = this.#nodes(cluster)[id - 1]!;
    const command = [program("quorate-node"), "--config", join(this.dir, node.config)];
    const process = new Process(command, join(this.dir, `${cluster}-${id}.log`), env);
    this.#processes.set(`${cluster}-${id}`, process);
    await process.ready(`http://${node.health}/readyz?scope=node`);
  }

  /** Returns the process of a node. `kill()` ends it with SIGKILL. */
  node(cluster: string, id = 1): Process {
    return this.#processes.get(`${cluster}-${id}`)!;
  }

  /** Freezes a custodian, so that it releases no shares. The home may have keys in memory. */
  async freeze(custodian: string): Promise<void> {
    await this.quorate("custodian", "freeze", custodian, "--reason", "test");
  }

  async thaw(custodian: string): Promise<void> {
    await this.quorate("officer", "propose", custodian, "--reason", "test", "thaw");
  }

  /** Gives a custodian's node a new issuing key, and begins the next key period. */
  async renewKeys(custodian: string): Promise<void> {
    const dir = join(this.dir, custodian);
    await this.node(custodian).kill();
    const prepare = [
      "prepare",
      this.#nodes(custodian)[0]!.peer,
      "--new-key",
      `--dir=${dir}/node-1`,
    ];
    const { stdout } = await promisify(execFile)(program("quorate-node"), prepare);
    await this.quorate("custodian", "token", dir, "--node=1", `--request=${stdout.trim()}`);
    await this.startNode(custodian);
    await eventually(() => this.quorate("custodian", "renew-keys", dir));
  }

  /** Has `HOME` write the charter's next revision. It and the custodians accept that. */
  async revise(): Promise<void> {
    const setup = (name: string, ...args: string[]) =>
      quorate(["--json", "--deployment", join(this.dir, name), "setup", ...args]);
    const { charter, hash } = JSON.parse(await setup(HOME, "revise"));
    const accept = ["accept", charter, "--hash", hash];
    await setup(HOME, ...accept);
    for (const name of CUSTODIANS) {
      const sign = async (officer: string) => {
        const own = [`--key=${this.dir}/officers/${name}/${officer}.key`, `--custodian=${name}`];
        const signed = await quorate(["--json", "officer", ...accept, ...own]);
        return `--signature=${JSON.parse(signed).signature}`;
      };
      await setup(name, ...accept, ...(await Promise.all(["anna", "bo", "cy"].map(sign))));
    }
  }

  /** Writes a service's address into the trust file, and the first authority's for `quorate`. */
  async announceSignIn(authority: string, url: string): Promise<void> {
    this.#signInUrls.set(authority, url);
    if (authority === AUTHORITIES[0]) {
      editToml(join(this.dir, "layout.toml"), (layout) => (layout.sign_in = url));
    }
    await this.#exportTrust();
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#processes.values()].map((process) => process.kill()));
  }

  #nodes(cluster: string) {
    return this.#layout.cluster.find((c) => c.name === cluster)!.nodes;
  }

  async #exportTrust(): Promise<void> {
    const homes = Object.entries(this.homes).flatMap(([name, urls]) =>
      urls.flatMap((url) => ["--home-url", `${name}=${url}`]),
    );
    const services = [...this.#signInUrls].flatMap(([name, url]) => [
      "--sign-in",
      `${name}=${url}`,
    ]);
    writeFileSync(this.trustFile, await this.quorate("trust", "export", ...homes, ...services));
  }
}

async function quorate(args: string[]): Promise<string> {
  return (await promisify(execFile)(program("quorate"), args, { maxBuffer: 64 << 20 })).stdout;
}
