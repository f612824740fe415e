// Messages appear at once, and are sent in order for each chat. Every attempt has the same key, so none arrives twice.

import { batch, signal } from "@preact/signals";
import { newKey } from "@quorate/sdk";
import { retryDelayMs, sleep } from "../lib/errors.ts";
import { measurePhoto } from "../lib/files.ts";
import { withoutMetadata } from "../lib/metadata/index.ts";
import { apply } from "./changes.ts";
import { takeDraftKey } from "./drafts.ts";
import { chats } from "./inbox.ts";
import { me } from "./session.ts";

export interface Outgoing {
  key: string;
  chat: string;
  text: string;
  replyTo: number | undefined;
  file: File | undefined;
  /** The file is sent unchanged, even if it tells a place and time. */
  isOriginal: boolean;
  stop: AbortController;
  /** The chat's last id before the first attempt. */
  afterId?: number;
  /** The part of the file that was sent, from 0 to 1. */
  progress?: number;
  error?: unknown;
  /** Waiting does not help: the user has to retry or discard it. */
  failed?: boolean;
}

export const outbox = signal<Outgoing[]>([]);
/** For each chat that is being sent to, the last id that was sent. */
const sending = new Map<string, number>();

function update(key: string, change: Partial<Outgoing>): void {
  outbox.value = outbox.value.map((item) => (item.key === key ? { ...item, ...change } : item));
}

/** Queues a text, or one message for each file. The first one has the text. */
export function send(
  chat: string,
  text: string,
  replyTo: number | undefined,
  files: File[],
  isOriginal: boolean,
): void {
  const items = (files.length ? files : [undefined]).map((file, index) => ({
    key: (!file && replyTo === undefined && takeDraftKey(chat, text)) || newKey(),
    chat,
    text: index ? "" : text,
    replyTo: index ? undefined : replyTo,
    file,
    isOriginal,
    stop: new AbortController(),
  }));
  outbox.value = [...outbox.value, ...items];
  void drain(chat);
}

export function retry({ key, chat }: Outgoing): void {
  update(key, { failed: false, error: undefined });
  void drain(chat);
}

/** Sends a file that could not be cleaned. Its upload has not begun, so the key is still unused. */
export function sendOriginal(item: Outgoing): void {
  update(item.key, { isOriginal: true });
  retry(item);
}

function remove(key: string): void {
  outbox.value = outbox.value.filter((item) => item.key !== key);
}

/** Stops sending a message. Its upload ends, too, because a device can have only a few. */
export function discard({ key, chat, file, stop }: Outgoing): void {
  stop.abort();
  remove(key);
  if (file) me().chat(chat).abandonSend(key).catch(console.warn);
}

async function drain(chat: string): Promise<void> {
  if (sending.has(chat)) return;
  sending.set(chat, 0);
  for (let item; (item = outbox.peek().find((next) => next.chat === chat && !next.failed));) {
    try {
      await attempt(item);
    } catch (error) {
      const delayMs = retryDelayMs(error);
      update(item.key, { error, failed: !delayMs });
      await sleep(delayMs ?? 0);
    }
  }
  sending.delete(chat);
}

async function attempt(item: Outgoing): Promise<void> {
  const { key, chat, text, replyTo } = item;
  update(key, {
    afterId: item.afterId ?? Math.max(sending.get(chat)!, chats.peek()?.get(chat)?.last ?? 0),
  });
  const file = item.file && !item.isOriginal ? await withoutMetadata(item.file) : item.file;
  const message = await me()
    .chat(chat)
    .send(
      { text, replyTo, ...(file && (await measurePhoto(file))) },
      {
        key,
        files: file && [file],
        signal: item.stop.signal,
        onProgress: (sent, total) => update(key, { progress: sent / (total || 1) }),
      },
    );
  sending.set(chat, message.id);
  batch(() => {
    remove(key);
    apply({ type: "message", chat, message });
  });
}
