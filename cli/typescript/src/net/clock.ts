/** Smaller differences are harmless, and the `Date` header has only whole seconds. */
const TOLERANCE_MS = 20_000;
/** A server that lies about the time gets grants that last this much longer, at most. */
const FORWARD_MS_MAX = 60 * 60_000;

/** The device's clock, corrected by the servers' time. */
export class Clock {
  #offsetMs = 0;

  now(): number {
    return Date.now() + this.#offsetMs;
  }

  observe(serverMs: number): void {
    if (Math.abs(serverMs - this.now()) > TOLERANCE_MS && serverMs > 0) {
      this.#offsetMs = Math.min(serverMs - Date.now(), FORWARD_MS_MAX);
    }
  }
}
