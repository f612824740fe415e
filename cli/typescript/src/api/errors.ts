/** The class of an error. It decides what a program or its user can do about it. */
export type ErrorKind =
  /** No node answered, and the call had no effect. Try again later. */
  | "offline"
  /** A write may have taken effect. Repeat it with the same `key`. */
  | "unknown_outcome"
  /** Too few custodians answered or agreed. `quorum` says which. */
  | "quorum"
  /** The device has expired, was revoked, or has signed out. Call `signIn` again. */
  | "signed_out"
  /** The account may not do this. */
  | "forbidden"
  | "not_found"
  /** Somebody else changed it first. Read it again. */
  | "conflict"
  /** A rate limit or a budget is exhausted. See `retryMs`. */
  | "limit"
  /** An argument is not acceptable. */
  | "invalid"
  /** An answer is malformed, or lacks the signatures that would prove it. */
  | "unverified"
  /** A name now belongs to another account. See {@link NameChangedError}. */
  | "name_changed";

/** Why too few custodians took part, as the home reports it. All entries are custodians' names. */
export interface QuorumProblem {
  answered: string[];
  refused: { name: string; reason: string }[];
  /** Those of `refused` whose officers have frozen them. */
  frozen: string[];
  /** Their share did not match its commitment. */
  lied: string[];
  unreachable: string[];
  /** Each entry would suffice together with `answered`. */
  wouldSuffice: string[][];
}

/** Further facts of a {@link QuorateError}. */
export interface ErrorDetails {
  nextStep?: string | undefined;
  retryMs?: number | undefined;
  dateMs?: number | undefined;
  quorum?: QuorumProblem | undefined;
  home?: string | undefined;
  cause?: unknown;
}

/** Every failure of the SDK. An aborted call throws its signal's reason instead. */
export class QuorateError extends Error {
  override name = "QuorateError";
  readonly kind: ErrorKind;
  /** The stable code of the home, the sign-in service or the SDK, such as `not_member`. */
  readonly code: string;
  readonly nextStep: string | undefined;
  /** If set, the same call may succeed after this many milliseconds. */
  readonly retryMs: number | undefined;
  /** After `grant_date`: the date that the home asks for. Only the user may agree to it. */
  readonly dateMs: number | undefined;
  readonly quorum: QuorumProblem | undefined;
  /** The home that refused the call, or did not answer. */
  home: string | undefined;

  constructor(kind: ErrorKind, code: string, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.kind = kind;
    this.code = code;
    this.nextStep = details.nextStep;
    this.retryMs = details.retryMs;
    this.dateMs = details.dateMs;
    this.quorum = details.quorum;
    this.home = details.home;
  }
}

/** The authority names another account than before. Ask the user, then pass `acceptChange`. */
export class NameChangedError extends QuorateError {
  override name = "NameChangedError";
  readonly username: string;
  readonly formerAccount: string;
  readonly account: string;

  constructor(username: string, formerAccount: string, account: string) {
    super("name_changed", "name_changed", `@${username} now belongs to another account`, {
      nextStep: "ask the person by another way whether the new account is theirs",
    });
    this.username = username;
    this.formerAccount = formerAccount;
    this.account = account;
  }
}

/** Whether a call cannot be undone, and so needs `announce` first. */
export const isUnannounced = (error: unknown): boolean =>
  error instanceof QuorateError && /^(statement_)?unannounced$/.test(error.code);
