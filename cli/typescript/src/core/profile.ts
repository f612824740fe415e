// What a device may take from a profile. `cli/telegram/src/senders.rs` has the same rule.

import type { Content } from "../api/chats.ts";

/** An export would write these as lists of chats or messages. */
const LISTS = ["messages", "chats", "left_chats", "root"];

/**
 * Returns a profile's content. Another account's loses the fields that could contain messages.
 *
 * An edit must begin with this: its account becomes the author, and exports trust that.
 */
export function trustedFields(
  profile: { account: string; content: Content },
  own: string,
): Content {
  if (profile.account === own) return { ...profile.content };
  const isHarmless = ([key]: [string, unknown]) =>
    key === "quorate:files" || !(key.startsWith("quorate:") || LISTS.includes(key));
  return Object.fromEntries(Object.entries(profile.content).filter(isHarmless));
}
