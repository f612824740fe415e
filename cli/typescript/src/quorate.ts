import type { ConnectOptions, Provider, Session, SignInOptions } from "./api/accounts.ts";

/** A deployment. */
export declare class Quorate {
  /** Checks the trust file and opens the store. `home` has the address of one node or several. */
  static connect(home: string | readonly string[], options: ConnectOptions): Promise<Quorate>;
  /** The name of the chat service, from the trust file. */
  readonly serviceName: string;
  /** Whether the page has come back from a login. Then call `signIn` without waiting for a click. */
  readonly returning: boolean;
  providers(): Promise<Provider[]>;
  /** Returns this device's session without a request, or undefined if it needs `signIn`. */
  resume(): Promise<Session | undefined>;
  /** Resumes, signs up, pairs, recovers or renews, whichever applies. A browser leaves the page. */
  signIn(options?: SignInOptions): Promise<Session>;
}

/** Makes an idempotency key that sorts by time. */
export declare function newKey(): string;
