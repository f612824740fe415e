import { useEffect, useLayoutEffect } from "preact/hooks";
import { isKind } from "../lib/errors.ts";
import { regionsOf } from "../lib/regions.ts";
import { followChanges, isLoading, outage, outages } from "../state/changes.ts";
import { hasUnsavedDraft, saveDrafts } from "../state/drafts.ts";
import { chats, latestFirst } from "../state/inbox.ts";
import { outbox } from "../state/outbox.ts";
import { reloadPeople } from "../state/people.ts";
import { forgetLink, openedLink, route } from "../state/route.ts";
import { session } from "../state/session.ts";
import { closeDialogs, Dialogs } from "../ui/Dialog.tsx";
import { Toasts } from "../ui/Toasts.tsx";
import { ApproveLinkDialog } from "./account/Devices.tsx";
import { Notices } from "./account/Notices.tsx";
import { SignIn } from "./account/SignIn.tsx";
import { ChatView } from "./chat/ChatView.tsx";
import { JoinDialog } from "./inbox/NewChat.tsx";
import { Sidebar } from "./inbox/Sidebar.tsx";
import { KeyHoldersButton, Locked } from "./keys/KeyHolders.tsx";

export function App() {
  return (
    <>
      {session.value ? <Messenger /> : <SignIn />}
      <Dialogs />
      <Toasts />
    </>
  );
}

function Messenger() {
  useLayoutEffect(() => {
    void followChanges();
    // Names have no events. The SDK answers most of these calls from its cache.
    setInterval(() => document.hidden || reloadPeople(), 30_000);
    addEventListener("blur", () => saveDrafts());
    addEventListener("hashchange", closeDialogs);
    document.addEventListener("visibilitychange", () => saveDrafts());
    addEventListener("beforeunload", (event) => {
      if (outbox.peek().length || hasUnsavedDraft()) event.preventDefault();
      saveDrafts();
    });
    // A browser would otherwise open a file that is dropped beside the chat.
    for (const type of ["dragover", "drop"] as const) {
      addEventListener(
        type,
        (event) => event.dataTransfer?.types.includes("Files") && event.preventDefault(),
      );
    }
    // Without this, a browser may delete the device key when its disk is full.
    void navigator.storage?.persist?.();
  }, []);

  const unread = latestFirst.value.filter((chat) => chat.unread && !chat.request).length;
  useEffect(() => void (document.title = unread ? `(${unread}) Quorate` : "Quorate"), [unread]);

  const id = route.value.chat;
  const chat = id && chats.value?.get(id);
  const link = openedLink.value;
  // Without custodians, the home cannot even check this device, and sends no inbox.
  if (!chats.value && isKind(outage.value, "quorum")) {
    return (
      <main class="sign-in">
        <h1 class="hidden-visually">Chats</h1>
        <Locked chat={id} error={outage.value} />
      </main>
    );
  }
  return (
    <main class={id ? "messenger chat-open" : "messenger"}>
      <Notices />
      <Sidebar />
      <div class="pane">
        {chat ? (
          <ChatView key={id} chat={chat} />
        ) : (
          chats.value && !(id && isLoading.value) && <NoChat missing={!!id} />
        )}
      </div>
      {link?.kind === "join" && <JoinDialog link={link.secret} close={forgetLink} />}
      {link?.kind === "pair" && <ApproveLinkDialog link={link.secret} close={forgetLink} />}
    </main>
  );
}

function NoChat({ missing }: { missing: boolean }) {
  const down = [...outages.value.keys()].map((home) => ({ home }));
  if (missing && down.length > 0) {
    return (
      <div class="empty">
        <h2>This chat is not available</h2>
        <p>If it is stored in {regionsOf(down)}, it opens as soon as the server answers.</p>
        <a class="button" href="#/">
          Back to chats
        </a>
      </div>
    );
  }
  return (
    <div class="empty">
      <img src="icon.svg" alt="" width={56} height={56} />
      <h2>{missing ? "This chat is not in your inbox" : "Choose a chat"}</h2>
      <p>
        Your messages are stored encrypted, and their keys are split among independent custodians.
      </p>
      {missing ? (
        <a class="button" href="#/">
          Back to chats
        </a>
      ) : (
        <KeyHoldersButton />
      )}
    </div>
  );
}
