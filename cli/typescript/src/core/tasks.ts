import { QuorateError } from "../api/errors.ts";

/** `setTimeout` fires at once for a longer time. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

export const hasCode = (error: unknown, ...codes: string[]) =>
  error instanceof QuorateError && codes.includes(error.code);
export const hasKind = (error: unknown, ...kinds: QuorateError["kind"][]) =>
  error instanceof QuorateError && kinds.includes(error.kind);

/** Turns errors with these codes into `undefined`. */
export const ignoring =
  (...codes: string[]) =>
  (error: unknown): undefined => {
    if (!hasCode(error, ...codes)) throw error;
  };

/** Calls `listener` when the signal aborts, or at once if it has. Returns the way to stop that. */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (signal?.aborted) listener();
  signal?.addEventListener("abort", listener);
  return () => signal?.removeEventListener("abort", listener);
}

/** Stops waiting for `work` when the signal aborts. */
export function abortable<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const stop = onAbort(signal, () => reject(signal?.reason));
    work.then(resolve, reject).finally(stop);
  });
}

export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  let timer: ReturnType<typeof setTimeout>;
  const passed = new Promise<void>((resolve) => (timer = setTimeout(resolve, ms)));
  return abortable(passed, signal).finally(() => clearTimeout(timer));
}

/** A random pause that doubles with each attempt, up to `maxMs`. */
export const backoffMs = (attempt: number, maxMs: number) =>
  Math.min(100 * 2 ** attempt, maxMs) * (0.5 + Math.random() / 2);

/** Maps with at most `width` calls at a time. After a failure it starts no further call. */
export async function mapLimited<T, R>(
  items: readonly T[],
  width: number,
  work: (item: T) => Promise<R>,
): Promise<R[]> {
  const results: R[] = [];
  let next = 0;
  const run = async () => {
    for (let at; (at = next++) < items.length;) results[at] = await work(items[at] as T);
  };
  try {
    await Promise.all(Array.from({ length: width }, run));
  } finally {
    next = items.length;
  }
  return results;
}

/** Runs work one after the other for each name. */
export class Queues {
  #tails = new Map<string, Promise<unknown>>();

  run<T>(name: string, work: () => Promise<T>): Promise<T> {
    const result = (this.#tails.get(name) ?? Promise.resolve()).then(work);
    const forget = () => void (this.#tails.get(name) === tail && this.#tails.delete(name));
    const tail: Promise<void> = result.then(forget, forget);
    this.#tails.set(name, tail);
    return result;
  }
}

/** Wakes everybody who waits for the next change of some state. */
export class Notifier {
  #waiting: (() => void)[] = [];

  next(): Promise<void> {
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  notify(): void {
    for (const wake of this.#waiting.splice(0)) wake();
  }
}

/** Sets an entry, and drops the oldest one if the map has more than `max`. */
export function remember<K, V>(map: Map<K, V>, key: K, value: V, max: number): V {
  map.delete(key);
  map.set(key, value);
  if (map.size > max) map.delete(map.keys().next().value as K);
  return value;
}
