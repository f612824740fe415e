import type { Deployment } from "./accounts/deployment.ts";
import type { Platform } from "./accounts/platform.ts";
import { readWaitingOfStore } from "./accounts/restrict.ts";
import { resume, signIn } from "./accounts/sign-in.ts";
import type { ConnectOptions, Provider, Session, SignInOptions, Waiting } from "./api/accounts.ts";
import type { HomeInfo } from "./api/chats.ts";
import { QuorateError } from "./api/errors.ts";
import { browser } from "./browser/platform.ts";
import { invalid } from "./core/shape.ts";
import { type Trust, describeCompany, readTrust } from "./core/trust.ts";
import { Clock } from "./net/clock.ts";
import { keepUpdated, loadTrust } from "./net/news.ts";
import { Nodes } from "./net/nodes.ts";
import { SignInService } from "./net/service.ts";
import { openSession } from "./session.ts";

/** The addresses of one home's nodes, or those of several homes by their names. */
export type Addresses = string | readonly string[] | Readonly<Record<string, readonly string[]>>;

/** Returns the given addresses by the name of their home. */
function byHome({ homes }: Trust, addresses: Addresses): Map<string, readonly string[]> {
  if (typeof addresses !== "string" && !Array.isArray(addresses))
    return new Map(Object.entries(addresses));
  const given = [addresses].flat().map((url: string) => url.replace(/\/+$/, ""));
  const listing = homes.find(({ urls }) => given.some((url) => urls?.includes(url)));
  const home = homes.length === 1 ? homes[0] : listing;
  if (!home) throw invalid("the trust file has several homes: pass their addresses by name");
  const others = typeof addresses === "string" ? (listing?.urls ?? []) : [];
  return new Map([[home.name, [...given, ...others]]]);
}

/** A deployment. */
export class Quorate {
  protected static platform: Platform = browser;

  /** The name of the chat service, from the trust file. */
  readonly serviceName: string;
  /** The homes, from the trust file. */
  readonly homes: readonly HomeInfo[];
  /** Whether this tab only passed a login on to the tab that began it. The user can close it. */
  readonly forwarded: boolean;
  readonly #deployment: Deployment;
  #returned: URLSearchParams | undefined;

  protected constructor(deployment: Deployment) {
    const { homes } = deployment.trust;
    const returned = deployment.platform.takeReturn();
    this.serviceName = homes[0]!.service_name ?? homes[0]!.entity;
    this.homes = homes.map(describeCompany);
    this.forwarded = returned === "forwarded";
    this.#deployment = deployment;
    this.#returned = returned === "forwarded" ? undefined : returned;
  }

  /**
   * Checks the trust file, and adds the stored news to it. It sends no request.
   *
   * A home without `addresses` has those of the trust file. If that lists a single given address,
   * the home's other addresses serve for failover.
   */
  static async connect(addresses: Addresses, options: ConnectOptions): Promise<Quorate> {
    const { platform } = this;
    const shipped = readTrust(options.trust);
    const store = options.store ?? platform.store(shipped.deployment);
    const [trust, askedMs] = await loadTrust(shipped, store);
    const [clock, fetcher] = [new Clock(), options.fetch ?? platform.fetch(trust)];
    const given = byHome(shipped, addresses);
    for (const name of given.keys()) {
      if (!shipped.homes.some((home) => home.name === name))
        throw invalid(`the trust file has no home ${name}`, "unknown_home");
    }
    const homes = trust.homes.map(({ name, urls: listed = [] }) => {
      const [urls, clock] = [given.get(name) ?? listed, new Clock()];
      if (urls.length === 0) throw invalid(`give the address of a node of home ${name}`);
      return { name, clock, nodes: new Nodes(urls, fetcher, clock, name) };
    });
    const sources = homes.map(({ nodes }) => nodes);
    keepUpdated(trust, askedMs, store, sources);
    const signInUrl =
      options.signInUrl ?? trust.authorities.flatMap((each) => each.sign_in_urls ?? [])[0];
    const serviceNodes = new Nodes(signInUrl ? [signInUrl] : [], fetcher, clock);
    return new this({
      trust,
      clock,
      platform,
      store,
      homes,
      service: new SignInService(serviceNodes, trust.deployment, clock),
    });
  }

  /** Whether the page has come back from a login. Then call `signIn` without waiting for a click. */
  get returning(): boolean {
    return this.#returned !== undefined;
  }

  async providers(): Promise<Provider[]> {
    const { providers } = await this.#deployment.service.info();
    return providers.map(({ name, title, trial }) => ({ id: name, name: title, trial }));
  }

  /** Returns this device's session without a request, or undefined if it needs `signIn`. */
  async resume(): Promise<Session | undefined> {
    const identity = await resume(this.#deployment);
    return identity && openSession(this.#deployment, identity);
  }

  /** Lists what this device can stop, also after it has expired or one authority has revoked it. */
  waiting(): Promise<Waiting[]> {
    return readWaitingOfStore(this.#deployment);
  }

  /**
   * Resumes, signs up, pairs, recovers or renews, whichever applies.
   *
   * If that needs a login, a browser leaves the page. Call `signIn` again when it has come back.
   */
  async signIn(options: SignInOptions = {}): Promise<Session> {
    const returned = this.#returned;
    this.#returned = undefined;
    const resumed = await this.resume();
    if (resumed) return resumed;
    await signIn(this.#deployment, options, returned);
    const session = await this.resume();
    if (session) return session;
    throw new QuorateError("signed_out", "device_expired", "the device has expired already", {
      nextStep: "check this device's clock, and sign in again",
    });
  }
}
