// Turns a problem document (RFC 9457) of a home or a sign-in service into an error.

import { type ErrorKind, QuorateError } from "../api/errors.ts";
import * as s from "../core/shape.ts";

const names = s.list(s.text(), 64);
export const problemShape = s.object({
  code: s.text(128),
  detail: s.text(64 << 10),
  next_step: s.optional(s.text()),
  retry_ms: s.optional(s.count),
  outcome: s.optional(s.text()),
  date_ms: s.optional(s.count),
  quorum: s.optional(
    s.object({
      answered: names,
      refused: s.list(names, 64),
      frozen: s.optional(names),
      lied: names,
      unreachable: names,
      would_suffice: s.list(names, 4096),
    }),
  ),
});
export type Problem = s.Of<typeof problemShape>;

const KINDS: Record<number, ErrorKind> = {
  401: "forbidden",
  403: "forbidden",
  404: "not_found",
  409: "conflict",
  410: "not_found",
  412: "conflict",
  429: "limit",
  451: "forbidden",
};

/** A server's refusal. */
export class ProblemError extends QuorateError {
  /** Whether this or an earlier attempt may have had an effect. */
  readonly isOutcomeUnknown: boolean;

  constructor(status: number, problem: Problem, wasSent = false) {
    const { code, quorum } = problem;
    const isOutcomeUnknown = problem.outcome === "unknown" || (wasSent && status >= 500);
    let kind = KINDS[status] ?? (status < 500 ? "invalid" : "offline");
    if (isOutcomeUnknown) kind = "unknown_outcome";
    if (code.endsWith("_budget")) kind = "limit";
    else if (quorum) kind = "quorum";
    if (/^device_(unknown|expired|revoked)$/.test(code)) kind = "signed_out";
    super(kind, code, problem.detail, {
      nextStep: problem.next_step,
      retryMs: problem.retry_ms,
      dateMs: problem.date_ms,
      quorum: quorum && {
        answered: quorum.answered,
        refused: quorum.refused.map(([name = "", reason = ""]) => ({ name, reason })),
        frozen: quorum.frozen ?? [],
        lied: quorum.lied,
        unreachable: quorum.unreachable,
        wouldSuffice: quorum.would_suffice,
      },
    });
    this.isOutcomeUnknown = isOutcomeUnknown;
  }
}

/** Whether a write certainly had no effect, so that its saved statement can be dropped. */
export const isRefusal = (error: unknown) =>
  error instanceof ProblemError && !error.isOutcomeUnknown && error.kind !== "offline";
