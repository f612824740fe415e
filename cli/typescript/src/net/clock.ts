/** Smaller differences are harmless, and the `Date` header has only whole seconds. */
const TOLERANCE_MS = 20_000;
/** A server that lies about the time gets grants that last this much longer, at most. */
const FORWARD_MS_MAX = 5 * 60_000;
/** How far a home can backdate a deletion statement, which covers only keys from before its date. */
const DELETION_BACK_MS_MAX = 5 * 60_000;

/** The device's clock, corrected by the servers' time. */
export class Clock {
  #offsetMs = 0;

  now(): number {
    return Date.now() + this.#offsetMs;
  }

  deletionMs(): number {
    return Date.now() + Math.max(this.#offsetMs, -DELETION_BACK_MS_MAX);
  }

  observe(serverMs: number): void {
    if (Math.abs(serverMs - this.now()) > TOLERANCE_MS && serverMs > 0) {
      this.#offsetMs = Math.min(serverMs - Date.now(), FORWARD_MS_MAX);
    }
  }
}
