import type { ChatState, Message } from "@quorate/sdk";
import { useEffect, useRef, useState } from "preact/hooks";
import { isKind } from "../../lib/errors.ts";
import { count, recent } from "../../lib/format.ts";
import { homes } from "../../lib/regions.ts";
import { gist, readingOf } from "../../lib/reading.ts";
import { clean } from "../../lib/text.ts";
import { isLoading, outage, outages } from "../../state/changes.ts";
import { draftOf } from "../../state/drafts.ts";
import { chats, latestFirst, noteScrolling, useSummary } from "../../state/inbox.ts";
import { chatHref, route } from "../../state/route.ts";
import { Avatar } from "../../ui/Avatar.tsx";
import { Icon, IconButton } from "../../ui/Icon.tsx";
import { VirtualList } from "../../ui/VirtualList.tsx";
import { Sender } from "../chat/Content.tsx";
import { useStalled } from "../chat/Unfinished.tsx";
import { mayClear } from "../chat/WholeChat.tsx";
import { openSettings } from "../account/Settings.tsx";
import { openNewChat } from "./NewChat.tsx";
import { SearchResults, type Query } from "./Search.tsx";

export function Sidebar() {
  const [query, setQuery] = useState<Query>();
  const input = useRef<HTMLInputElement>(null);
  const nav = useRef<HTMLElement>(null);
  const open = route.value.chat;

  useEffect(() => {
    addEventListener("keydown", (event) => {
      if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      input.current!.select();
    });
  }, []);
  // On a phone the list replaces the chat, whose elements had the focus.
  useEffect(() => {
    if (open) return () => void (route.peek().chat || nav.current!.querySelector("h1")!.focus());
  }, [open]);

  return (
    <nav ref={nav} class="sidebar" aria-label="Chats" onScrollCapture={noteScrolling}>
      <div class="bar">
        <h1 class="grow" tabIndex={-1}>
          Chats
        </h1>
        <IconButton icon="settings" label="Settings" onClick={openSettings} />
        <IconButton icon="plus" label="New chat" class="primary" onClick={openNewChat} />
      </div>
      <form
        class="search"
        role="search"
        // A search lets the home open the chats, so it waits for Enter.
        onSubmit={(event) => {
          event.preventDefault();
          const words = input.current!.value.trim();
          setQuery(words ? { words } : undefined);
        }}
      >
        <Icon name="search" />
        <input
          ref={input}
          type="search"
          autocomplete="off"
          dir="auto"
          aria-label="Search chats and messages"
          placeholder="Search chats and messages"
          enterkeyhint="search"
          onInput={(event) => event.currentTarget.value || setQuery(undefined)}
        />
      </form>
      {query ? <SearchResults query={query} setQuery={setQuery} /> : <Inbox />}
    </nav>
  );
}

function Inbox() {
  const all = latestFirst.value;
  if (!chats.value || (!all.length && isLoading.value))
    return <p class="empty waiting">Loading your chats…</p>;
  if (!all.length) {
    return (
      <div class="empty">
        <p>
          {homes.length > 1 && outages.value.size
            ? "You have no chats in the regions that answer."
            : "You have no chats yet."}
        </p>
        <button class="button primary" onClick={openNewChat}>
          Write to somebody
        </button>
      </div>
    );
  }
  return (
    <VirtualList label="Chats" items={all} keyOf={(chat) => chat.id}>
      {(chat) => <Row chat={chat} />}
    </VirtualList>
  );
}

function Row({ chat }: { chat: ChatState }) {
  const { title, preview, error } = useSummary(chat);
  const current = route.value.chat === chat.id;
  const draft = !current && draftOf(chat.id);
  const isStalled = useStalled(chat);
  return (
    <a class="chat-row" href={chatHref(chat.id)} aria-current={current && "page"}>
      <Avatar id={chat.partner ?? chat.id} name={title} />
      <b class="title">
        {title ? <bdi>{title}</bdi> : <span class="skeleton" role="img" aria-label="Loading" />}
      </b>
      <small class="when">{chat.lastMs > 0 && recent(chat.lastMs)}</small>
      <span class="preview">
        {!outage.value && outages.value.has(chat.home) ? (
          <>
            <Icon name="warning" /> Region not available
          </>
        ) : chat.request ? (
          chat.partner ? (
            "Wants to chat"
          ) : (
            "Added you"
          )
        ) : chat.pendingDeletion ? (
          <>
            <Icon name="trash" /> Being{" "}
            {chat.pendingDeletion.scope === "chat" ? "deleted" : "cleared"}.{" "}
            {mayClear(chat) ? "Open to cancel" : "An admin can cancel"}
          </>
        ) : chat.deletionCancelledBy ? (
          <>
            <Icon name="warning" /> Your deletion was cancelled
          </>
        ) : draft ? (
          <>
            <em>Draft:</em> <bdi>{clean(draft)}</bdi>
          </>
        ) : isKind(error, "quorum") ? (
          <>
            <Icon name="lock" /> Waiting for custodians
          </>
        ) : (
          preview && <Preview chat={chat} message={preview} />
        )}
      </span>
      {chat.request ? (
        <span class="tag">Request</span>
      ) : chat.unread > 0 ? (
        <span class="unread" role="img" aria-label={count(chat.unread, "unread message")}>
          {chat.unread > 999 ? "999+" : chat.unread}
        </span>
      ) : (
        isStalled && <span class="tag">Finish deletion</span>
      )}
    </a>
  );
}

function Preview({ chat, message }: { chat: ChatState; message: Message }) {
  const isNamed = message.mine || chat.kind === "group" || !!readingOf(message).imported;
  return (
    <>
      {/* Without a sender, a screen reader would read the text "You: yes" like the user's own. */}
      <span class={isNamed ? undefined : "hidden-visually"}>
        <Sender message={message} short />:{" "}
      </span>
      <bdi>{gist(message)}</bdi>
    </>
  );
}
