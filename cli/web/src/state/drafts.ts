// Each saved draft makes custodians replace a key. So a draft is saved when its user leaves, not while they type.

import { signal } from "@preact/signals";
import { retryDelayMs } from "../lib/errors.ts";
import { me } from "./session.ts";

const saved = signal<ReadonlyMap<string, string>>(new Map());
/** Texts that were changed on this device, and not saved yet. They hide the saved ones. */
const typed = signal<ReadonlyMap<string, string>>(new Map());
/** The key for sending each saved draft, so that two devices make one message of it. */
const keys = new Map<string, { text: string; key: string }>();
/** A draft stays saved for a moment after it was sent. The same text is then a new message. */
const usedKeys = new Set<string>();
let retryTimer: ReturnType<typeof setTimeout> | undefined;
let queue = Promise.resolve();

export const draftOf = (chat: string): string =>
  typed.value.get(chat) ?? saved.value.get(chat) ?? "";

export function setDraft(chat: string, text: string): void {
  typed.value = new Map(typed.value).set(chat, text);
}

/** Returns the key for a message, if it is the saved draft. It returns each key only once. */
export function takeDraftKey(chat: string, text: string): string | undefined {
  const known = keys.get(chat);
  if (known?.text.trim() !== text || usedKeys.has(known.key)) return undefined;
  usedKeys.add(known.key);
  return known.key;
}

async function noteKey(chat: string, text: string): Promise<void> {
  const key = text && (await me().chat(chat).draftKey(text));
  if (key) keys.set(chat, { text, key });
  else keys.delete(chat);
}

async function readDrafts(): Promise<void> {
  const drafts = await me().drafts();
  for (const chat of new Set([...keys.keys(), ...drafts.keys()]))
    await noteKey(chat, drafts.get(chat) ?? "");
  saved.value = drafts;
}

/** Runs reads and writes in turn, so that an old answer never replaces a newer text. */
function inTurn(work: () => Promise<void>): Promise<void> {
  const done = queue.then(work);
  queue = done.catch(() => {});
  return done;
}

/** Reads the drafts. If waiting can help after a failure, it reads them again. */
export async function loadDrafts(): Promise<void> {
  clearTimeout(retryTimer);
  await inTurn(readDrafts).catch((error: unknown) => {
    const delayMs = retryDelayMs(error);
    clearTimeout(retryTimer);
    if (delayMs) retryTimer = setTimeout(loadDrafts, 5 * delayMs);
  });
}

/** Saves the texts of all chats, or of one. A text that fails is tried again at the next call. */
export function saveDrafts(only?: string): void {
  for (const [chat, text] of typed.peek()) {
    if (only && chat !== only) continue;
    inTurn(async () => {
      if (typed.peek().get(chat) !== text && text) return;
      const kept = text.trim() && text;
      if (kept !== (saved.peek().get(chat) ?? "")) await me().chat(chat).saveDraft(kept);
      saved.value = new Map(saved.peek()).set(chat, kept);
      if (typed.peek().get(chat) === text)
        typed.value = new Map([...typed.peek()].filter(([id]) => id !== chat));
      await noteKey(chat, kept);
    }).catch(console.warn);
  }
}

export const hasUnsavedDraft = (): boolean =>
  [...typed.peek()].some(([chat, text]) => text.trim() && text !== saved.peek().get(chat));
