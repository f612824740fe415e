// The old dates that the user has opened in the chat on the screen.
//
// A home's reply can choose among them, but only a click or a gesture adds any.

import { signal } from "@preact/signals";
import { monthOf, opens, type Dates } from "@quorate/sdk";

const STEP_MS = 30 * 24 * 3_600_000;
/** A home that is taken over later must not get the dates of a screen that nobody uses. */
const IDLE_MS = 15 * 60_000;

/** Returns the dates from the earliest to the latest of these. */
export const spanning = (...all: Dates[]): Dates => ({
  fromMs: Math.min(...all.map(({ fromMs }) => fromMs)),
  toMs: Math.max(...all.map(({ toMs }) => toMs)),
});

/** Returns the part of `range` in the month of a key that it opens. */
export function monthWithin(range: Dates, keyMs: number): Dates {
  const month = monthOf(keyMs);
  const fromMs = Math.max(range.fromMs, month.fromMs);
  return { fromMs, toMs: Math.max(fromMs, Math.min(range.toMs, month.toMs)) };
}

export class OpenDates {
  readonly ranges = signal<Dates[]>([]);
  /** By the device's own clock. The SDK's follows the home. */
  private readonly recent = { fromMs: Date.now() - STEP_MS, toMs: Date.now() };
  private usedMs = Date.now();

  /** Forgets all dates if the user is idle. It reads the clock, because timers stop in standby. */
  expire(): void {
    if (Date.now() - this.usedMs >= IDLE_MS && this.ranges.peek().length) this.ranges.value = [];
  }

  /** Notes a gesture, a key or a click. */
  noteUse(): void {
    this.expire();
    this.usedMs = Date.now();
  }

  add(dates: Dates): void {
    this.noteUse();
    const touches = ({ fromMs, toMs }: Dates) => fromMs <= dates.toMs && dates.fromMs <= toMs;
    const all = this.ranges.peek();
    this.ranges.value = [
      ...all.filter((range) => !touches(range)),
      spanning(dates, ...all.filter(touches)),
    ];
  }

  /** Adds the 30 days before an open range, if that opens this key. */
  stepTo(keyMs: number): void {
    const step = [this.recent, ...this.ranges.peek()]
      .map(({ fromMs, toMs }) => ({ fromMs: fromMs - STEP_MS, toMs }))
      .find((range) => opens(range, keyMs));
    if (step) this.add(step);
  }

  /** Returns the open range that has this key. */
  rangeOf(keyMs: number | undefined): Dates | undefined {
    return keyMs === undefined ? undefined : this.ranges.value.find((range) => opens(range, keyMs));
  }

  /** Returns the open part of a key's month, for a deletion, which is valid for longer than a grant. */
  monthOf(keyMs: number | undefined): Dates | undefined {
    const range = this.rangeOf(keyMs);
    return range && monthWithin(range, keyMs!);
  }
}
