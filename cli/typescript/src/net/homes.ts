// Asks several homes, so that one that is down or hangs does not hold up the others.

import type { MissingHome } from "../api/chats.ts";
import { QuorateError } from "../api/errors.ts";
import { abortable, hasCode, hasKind, onAbort, sleep } from "../core/tasks.ts";
import { type Nodes, PROBE_AFTER_MS } from "./nodes.ts";
import { isRefusal } from "./problem.ts";

/** How long the first home has before the others are asked, too. */
const HEAD_START_MS = 1_000;
/** How long the others have after the account's home has refused. */
const SECOND_OPINION_MS = 10_000;
/** How long a home that passes its probes may take after another home has answered. */
export const PATIENCE_MS = 20_000;

export interface HomeNodes {
  name: string;
  nodes: Nodes;
}

export const silent = (home: string) =>
  new QuorateError("offline", "offline", `home ${home} does not answer`, {
    nextStep: "try again later; the chats of other homes work meanwhile",
    home,
  });

export const slow = (home: string) =>
  new QuorateError("offline", "home_slow", `home ${home} answers, but has not finished in time`, {
    nextStep: "try again; the chats of other homes work meanwhile",
    home,
  });

/** Sorts the account's own home before the others. */
export const ownFirst = <H extends HomeNodes>(homes: readonly H[], own: string | undefined) =>
  homes.toSorted((a, b) => Number(b.name === own) - Number(a.name === own));

/**
 * Returns the first answer of any home. `ask` must verify it, and be safe to repeat.
 *
 * The others are asked only if the account's own home fails or is slow. Any home could refuse in
 * order to do harm. So a refusal ends the call at once only if the call `needsOwn` home.
 */
export async function askAny<H extends HomeNodes, T>(
  homes: readonly H[],
  own: string | undefined,
  ask: (home: H, signal: AbortSignal) => Promise<T>,
  signal?: AbortSignal,
  needsOwn = false,
): Promise<T> {
  const [first, ...others] = ownFirst(homes, own) as [H, ...H[]];
  const stop = new AbortController();
  const unlink = onAbort(signal, () => stop.abort(signal?.reason));
  const asked = ask(first, stop.signal);
  const failed = asked.then(
    () => new Promise<never>(() => {}),
    (error: unknown) => {
      if (first.name !== own || !isRefusal(error)) return;
      const end = () => stop.abort(error);
      if (needsOwn) end();
      else sleep(SECOND_OPINION_MS, stop.signal).then(end, end);
    },
  );
  const late = sleep(first.nodes.isSilent ? 0 : HEAD_START_MS, stop.signal).then(() => {
    first.nodes.isSilent = true;
  });
  const turn = Promise.race([failed, late]).then(() => stop.signal.throwIfAborted());
  turn.catch(() => {});
  const rest = others.map((home) => turn.then(() => ask(home, stop.signal)));
  try {
    return await abortable(Promise.any([asked, ...rest]), stop.signal);
  } catch (error) {
    if (!(error instanceof AggregateError)) throw error;
    const errors = error.errors.filter((each) => !hasCode(each, "statement_other_home"));
    // A refusal says more than silence: after a lost race, the caller signs again.
    throw errors.find(isRefusal) ?? errors[0] ?? error.errors[0];
  } finally {
    unlink();
    stop.abort();
  }
}

export interface Answers<H, T> {
  answers: { home: H; value: T }[];
  missingHomes: MissingHome[];
}

/**
 * Asks all homes. Returns their answers and the names of the others, or throws if none answers.
 *
 * Once one has answered, it stops waiting for a home that fails a probe, or whose `outage`
 * resolves. That call goes on, so that the next one knows whether the home is back.
 */
export async function askAll<H extends HomeNodes, T>(
  homes: readonly H[],
  ask: (home: H) => Promise<T>,
  options: {
    signal?: AbortSignal | undefined;
    /** `Infinity` is only for an `ask` that limits its own time. */
    patienceMs?: number | undefined;
    probeMs?: number;
    outage?: (home: H, signal: AbortSignal) => Promise<QuorateError>;
  } = {},
): Promise<Answers<H, T>> {
  const result: Answers<H, T> = { answers: [], missingHomes: [] };
  if (homes.length === 0) return result;
  const stop = new AbortController();
  const unlink = onAbort(options.signal, () => stop.abort(options.signal?.reason));
  const calls = homes.map(async (home) => ask(home));
  const outcomes = calls.map((call) =>
    call.then(
      (value) => ({ value }),
      (error: QuorateError) => {
        if (!(error instanceof QuorateError) || hasKind(error, "signed_out")) stop.abort(error);
        return error;
      },
    ),
  );
  const watch = async ({ name, nodes }: H) => {
    const deadline = Date.now() + (options.patienceMs ?? PATIENCE_MS);
    while (Date.now() < deadline) {
      await sleep(PROBE_AFTER_MS, stop.signal);
      if (!(await nodes.answers(options.probeMs))) return silent(name);
    }
    return slow(name);
  };
  try {
    const first = Promise.any(calls).catch(({ errors }: AggregateError) => {
      throw errors[0];
    });
    await abortable(first, stop.signal);
    const ends = homes.map((home, at) => {
      const outage = options.outage ? [options.outage(home, stop.signal)] : [];
      return Promise.race([outcomes[at]!, watch(home), ...outage]);
    });
    for (const [at, end] of (await Promise.all(ends)).entries()) {
      const home = homes[at]!;
      if (end instanceof Error) result.missingHomes.push({ home: home.name, error: end });
      else result.answers.push({ home, value: end.value });
    }
    stop.signal.throwIfAborted();
    return result;
  } finally {
    unlink();
    stop.abort();
  }
}
