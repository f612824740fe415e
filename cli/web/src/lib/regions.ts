// Users know a home by its region: the country of its descriptor.

import type { HomeInfo, MissingHome } from "@quorate/sdk";
import { country, list } from "./format.ts";

/** The deployment's homes. Empty until the app has connected. */
export const homes: HomeInfo[] = [];

export const homeNamed = (name: string): HomeInfo | undefined =>
  homes.find((home) => home.name === name);

/** Returns a home's country, with its name if that country has several. */
export function regionOf(name: string): string {
  const home = homeNamed(name);
  if (!home) return name;
  const isShared = homes.some(
    (other) => other !== home && other.jurisdiction === home.jurisdiction,
  );
  return country(home.jurisdiction) + (isShared ? ` (${name})` : "");
}

/** Returns "the region A" or "the regions A and B". */
export const regionsOf = (missing: readonly Pick<MissingHome, "home">[]): string =>
  `the region${missing.length === 1 ? "" : "s"} ${list(missing.map(({ home }) => regionOf(home)))}`;
