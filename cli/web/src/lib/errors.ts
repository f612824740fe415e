import { QuorateError, type ErrorKind } from "@quorate/sdk";
import { homes, regionOf } from "./regions.ts";

export const isKind = (error: unknown, ...kinds: ErrorKind[]): error is QuorateError =>
  error instanceof QuorateError && kinds.includes(error.kind);

/** Returns the date of the old key that a failed call needs, by the home's word. */
export const neededMs = (error: unknown): number | undefined =>
  isKind(error, "forbidden") ? error.dateMs : undefined;

export const isAbort = (error: unknown): boolean =>
  error instanceof Error && error.name === "AbortError";

/** Returns when to repeat a failed call, or undefined if waiting does not help. */
export function retryDelayMs(error: unknown): number | undefined {
  if (!isKind(error, "offline", "unknown_outcome", "quorum", "limit")) return undefined;
  return Math.max(error.retryMs ?? 0, error.kind === "limit" ? 10_000 : 2_000);
}

function sentence(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1, 400).replace(/\.?$/, ".");
}

/** Says what failed and what to do next. */
export function explain(error: unknown): string {
  if (isKind(error, "offline") && error.code === "home_slow")
    return `The server of the region ${regionOf(error.home ?? "")} is slow. Try again.`;
  if (isKind(error, "offline", "unknown_outcome") && error.home && homes.length > 1)
    return `The server of the region ${regionOf(error.home)} does not answer. Try again later.`;
  if (isKind(error, "offline")) return "The server does not answer. Check your connection.";
  if (isKind(error, "quorum")) return "Too few custodians answer. Try again later.";
  const what = sentence(error instanceof Error ? error.message : String(error));
  // The home's next steps are for the command line, if they name a command.
  const next = error instanceof QuorateError && !error.nextStep?.includes("`") && error.nextStep;
  return next ? `${what} ${sentence(next)}` : what;
}

export const sleep = (ms: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, ms));
