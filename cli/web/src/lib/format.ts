// Formats times, sizes and countries.

import type { Outcome } from "@quorate/sdk";

const DAY_MS = 86_400_000;
const format = (options: Intl.DateTimeFormatOptions) => {
  // Creating a formatter takes milliseconds, so none is created before its first use.
  let formatter: Intl.DateTimeFormat | undefined;
  return (ms: number) =>
    Math.abs(ms) < 8e15 ? (formatter ??= new Intl.DateTimeFormat([], options)).format(ms) : "";
};

export const time = format({ timeStyle: "short" });
export const date = format({ dateStyle: "medium" });
export const dateTime = format({ dateStyle: "medium", timeStyle: "short" });
export const month = format({ month: "long", year: "numeric" });
const weekday = format({ weekday: "short" });
const longDate = format({ dateStyle: "full" });

const midnight = (ms: number) => new Date(ms).setHours(0, 0, 0, 0);
const daysAgo = (ms: number) => Math.round((midnight(Date.now()) - midnight(ms)) / DAY_MS);

export const sameDay = (aMs: number, bMs: number): boolean => midnight(aMs) === midnight(bMs);

/** Returns the heading of a day in a history. */
export const day = (ms: number): string => ["Today", "Yesterday"][daysAgo(ms)] ?? longDate(ms);

/** Returns the time for today, the weekday for this week, and otherwise the date. */
export function recent(ms: number): string {
  const days = daysAgo(ms);
  return days < 1 ? time(ms) : days < 7 ? weekday(ms) : date(ms);
}

export function size(bytes: number): string {
  const step = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  const value = bytes / 1000 ** step;
  return `${value.toFixed(step && value < 10 ? 1 : 0)} ${["bytes", "kB", "MB", "GB", "TB"][step]}`;
}

/** Returns a rough length of time. */
export function duration(ms: number): string {
  const minutes = Math.ceil(ms / 60_000);
  if (minutes <= 1) return "a minute or less";
  const hours = Math.round(minutes / 60);
  return `about ${minutes < 120 ? count(minutes, "minute") : hours < 48 ? count(hours, "hour") : count(Math.round(hours / 24), "day")}`;
}

export const count = (n: number, noun: string): string =>
  `${n.toLocaleString("en")} ${noun}${n === 1 ? "" : "s"}`;

export const list = (items: string[]): string => new Intl.ListFormat("en").format(items);

/** Says whether a change also holds if one custodian lies. `done` is its result, such as "Removed". */
export function assured(done: string, { assurance, signed, missing }: Outcome): string {
  if (assurance === "confirmed") return `${done}, and confirmed by the custodians.`;
  const why = missing.length ? `no answer from ${list(missing)}` : "its wait may have been over";
  return `${done}. In force at ${list(signed)}. Not confirmed: ${why}.`;
}

/** Returns the English name of an ISO 3166 country code, or the text itself if it is none. */
export function country(code: string): string {
  if (!/^[a-z]{2}$/i.test(code)) return code;
  return new Intl.DisplayNames("en", { type: "region" }).of(code.toUpperCase()) ?? code;
}
