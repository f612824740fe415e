import type { Deployment } from "./accounts/deployment.ts";
import type { Platform } from "./accounts/platform.ts";
import { resume, signIn } from "./accounts/sign-in.ts";
import type { ConnectOptions, Provider, Session, SignInOptions } from "./api/accounts.ts";
import { QuorateError } from "./api/errors.ts";
import { browser } from "./browser/platform.ts";
import { invalid } from "./core/shape.ts";
import { readTrust } from "./core/trust.ts";
import { Clock } from "./net/clock.ts";
import { Nodes } from "./net/nodes.ts";
import { SignInService } from "./net/service.ts";
import { openSession } from "./session.ts";

/** A deployment. */
export class Quorate {
  protected static platform: Platform = browser;

  /** The name of the chat service, from the trust file. */
  readonly serviceName: string;
  /** Whether this tab only passed a login on to the tab that began it. The user can close it. */
  readonly forwarded: boolean;
  readonly #deployment: Deployment;
  #returned: URLSearchParams | undefined;

  protected constructor(deployment: Deployment) {
    const { home } = deployment.trust;
    const returned = deployment.platform.takeReturn();
    this.serviceName = home.service_name ?? home.entity;
    this.forwarded = returned === "forwarded";
    this.#deployment = deployment;
    this.#returned = returned === "forwarded" ? undefined : returned;
  }

  /**
   * Checks the trust file. It sends no request.
   *
   * `home` has the address of one node or several. If the trust file lists a single given address,
   * its other addresses serve for failover.
   */
  static async connect(
    home: string | readonly string[],
    options: ConnectOptions,
  ): Promise<Quorate> {
    const { platform } = this;
    const trust = readTrust(options.trust);
    const [clock, fetcher] = [new Clock(), options.fetch ?? platform.fetch(trust)];
    const given = [home].flat().map((url) => url.replace(/\/+$/, ""));
    if (given.length === 0) throw invalid("give the address of a home node");
    const listed = trust.home.urls ?? [];
    const urls =
      typeof home === "string" && listed.includes(given[0] ?? "") ? [...given, ...listed] : given;
    const signInUrl =
      options.signInUrl ?? trust.authorities.flatMap((each) => each.sign_in_urls ?? [])[0];
    const serviceNodes = new Nodes(signInUrl ? [signInUrl] : [], "/v1/service", fetcher, clock);
    return new this({
      trust,
      clock,
      platform,
      store: options.store ?? platform.store(trust.deployment),
      nodes: new Nodes(urls, "/v1/status", fetcher, clock),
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
