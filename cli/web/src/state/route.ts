// Everything is in the URL's fragment, which browsers never send to a server.

import { signal } from "@preact/signals";
import type { Dates } from "@quorate/sdk";

/** The open chat, and the message to jump to. */
export const route = signal<{ chat?: string; message?: number }>({});

/** The searched month of the clicked hit. No address has dates: anybody can send a link. */
export const hitDates = signal<(Dates & { chat: string }) | undefined>(undefined);

/** A link that the user has opened, and that waits for their consent. */
export const openedLink = signal<{ kind: "join" | "pair"; secret: string } | undefined>(undefined);

const SAVED_LINK = "quorate-link";

export const chatHref = (chat: string, message?: number): string =>
  message === undefined ? `#/chat/${chat}` : `#/chat/${chat}/${message}`;

export const appLink = (kind: "join" | "pair", secret: string): string =>
  `${location.origin}${location.pathname}#/${kind}/${secret}`;

export function openChat(chat: string | undefined): void {
  location.hash = chat ? chatHref(chat) : "#/";
}

export function forgetLink(): void {
  sessionStorage.removeItem(SAVED_LINK);
  openedLink.value = undefined;
}

export function readRoute(): void {
  if (/^#\/(join|pair)\//.test(location.hash)) {
    // The link has to outlast a visit to the login page, and should not stay in the address bar.
    sessionStorage.setItem(SAVED_LINK, location.hash);
    history.replaceState(null, "", "#/");
  }
  const link = /^#\/(join|pair)\/(.{1,2048})$/.exec(sessionStorage.getItem(SAVED_LINK) ?? "");
  if (link && link[2] !== openedLink.value?.secret) {
    openedLink.value = { kind: link[1] as "join" | "pair", secret: link[2]! };
  }
  const [, chat, message] = /^#\/chat\/([0-9a-f]{64})(?:\/(\d{1,15}))?$/.exec(location.hash) ?? [];
  route.value = { chat, message: message ? Number(message) : undefined };
}

export function followRoute(): void {
  addEventListener("hashchange", readRoute);
  readRoute();
}
