// Follows the account's changes, and passes each to the state that it concerns.

import { batch, signal } from "@preact/signals";
import type { Change, Notice } from "@quorate/sdk";
import { isKind, sleep } from "../lib/errors.ts";
import { loadDrafts, saveDrafts } from "./drafts.ts";
import { chats, dropPreviews, expireSummary, loadChats, setChat } from "./inbox.ts";
import { reloadPeople } from "./people.ts";
import { route } from "./route.ts";
import { me, restart } from "./session.ts";

/** Why changes do not arrive. Undefined while they do. */
export const outage = signal<unknown>(undefined);
export const notices = signal<Notice[]>([]);

const SIGNED_OUT =
  "This device has expired, or was revoked by another device or with your recovery code. Sign in again.";

const listeners = new Set<(change: Change) => void>();

/** Calls `listener` for each change, until the returned function is called. */
export function onChange(listener: (change: Change) => void): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export async function loadNotices(): Promise<void> {
  notices.value = await me().notices();
}

/** Applies a change. This device's own writes come here at once, and again from the home. */
export function apply(change: Change): void {
  batch(() => {
    switch (change.type) {
      case "online":
        outage.value = undefined;
        saveDrafts();
        Promise.all([loadChats(), loadDrafts(), loadNotices()]).catch(console.warn);
        break;
      case "offline":
        outage.value = change.error;
        break;
      case "chat":
        setChat(change.chat, change.state);
        expireSummary(change.chat);
        break;
      case "left":
        setChat(change.chat, undefined);
        dropPreviews(change.chat);
        break;
      case "message":
        if (change.message.revision > 0) expireSummary(change.chat);
        break;
      case "deleted":
      case "reset":
        dropPreviews(change.chat);
        break;
      case "settings":
        loadDrafts().then(reloadPeople, console.warn);
        break;
      case "notice":
        loadNotices().catch(console.warn);
    }
    for (const listener of listeners) listener(change);
  });
}

/** Runs until the device is signed out. */
export async function followChanges(): Promise<void> {
  for (;;) {
    try {
      // Reading a chat lets the home open it, so only the messages of the open chat are read.
      for await (const change of me().changes({ messages: ({ id }) => id === route.peek().chat }))
        apply(change);
    } catch (error) {
      if (isKind(error, "signed_out")) return restart(SIGNED_OUT);
      outage.value = error;
    }
    await sleep(3_000);
    if (chats.peek()) apply({ type: "reset", chat: undefined });
  }
}
