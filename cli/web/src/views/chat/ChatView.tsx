import { shortId, type ChatState, type Message } from "@quorate/sdk";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { isKind } from "../../lib/errors.ts";
import { gist } from "../../lib/reading.ts";
import { clean } from "../../lib/text.ts";
import { onChange } from "../../state/changes.ts";
import { draftOf, saveDrafts } from "../../state/drafts.ts";
import { History } from "../../state/history.ts";
import { chats, loadChats, titleOf, useSummary } from "../../state/inbox.ts";
import { outbox } from "../../state/outbox.ts";
import { personOf, reloadPeople } from "../../state/people.ts";
import { hitDates, openChat, route } from "../../state/route.ts";
import { me } from "../../state/session.ts";
import { rememberFirstTitle } from "../../state/titles.ts";
import { Avatar } from "../../ui/Avatar.tsx";
import { ActionButton } from "../../ui/forms.tsx";
import { Explained, useLoad } from "../../ui/hooks.tsx";
import { Icon, IconButton } from "../../ui/Icon.tsx";
import { announce } from "../../ui/Toasts.tsx";
import { BlockedBar, useIsBlocked } from "../account/Blocked.tsx";
import { DeletionBar } from "../keys/Deletions.tsx";
import { KeyHoldersButton, Locked } from "../keys/KeyHolders.tsx";
import { Composer, type Reference } from "./Composer.tsx";
import { block, isAdmin, leave, openDetails } from "./Details.tsx";
import { requireKnownTitle, titleState } from "./KnownTitle.tsx";
import { Messages } from "./Messages.tsx";
import { handleOf } from "./Names.tsx";
import { OpenDatesBar } from "./OldDates.tsx";
import { RulesBar } from "./Rules.tsx";
import { UnfinishedDeletion } from "./Unfinished.tsx";
import { PendingDeletions } from "./WholeChat.tsx";

/** The earlier of two dialogues stops counting when its deletion begins, which no row shows. */
const CONTINUATION_CHECK_MS = 30_000;
const KINDS = { own: "Only you", dialogue: "", group: "Group", channel: "Channel" };

export function ChatView({ chat }: { chat: ChatState }) {
  const { id } = chat;
  const { title } = useSummary(chat);
  const history = useMemo(() => new History(me().chat(id)), []);
  const firstUnread = useMemo(() => {
    // Another account's pending deletion or cancellation counts as unread, but is no message.
    const unread =
      chat.unread -
      (chat.pendingDeletion?.mine === false ? 1 : 0) -
      (chat.deletionCancelledBy ? 1 : 0);
    return unread > 0 ? Math.max(chat.mark + 1, chat.first) : undefined;
  }, []);
  const [reference, setReference] = useState<Reference>();
  const [deletionEvents, setDeletionEvents] = useState(0);
  const isBlocked = useIsBlocked(chat.partner);
  const heading = useRef<HTMLHeadingElement>(null);

  useLayoutEffect(() => {
    // Focusing the composer would open a phone's keyboard.
    if (document.activeElement?.tagName !== "TEXTAREA") heading.current!.focus();
    const stop = onChange((change) => {
      if (!("chat" in change) || (change.chat ?? id) !== id) return;
      if (change.type === "reset" && (change.home ?? chat.home) !== chat.home) return;
      history.apply(change);
      if (change.type === "message" && !change.message.mine && !change.message.revision)
        speak(change.message);
      if (change.type === "deleted" || change.type === "reset") {
        const gone = ({ message }: Reference) =>
          change.type === "reset" ||
          change.ranges.some(([a, b]) => a <= message.id && message.id <= b);
        setReference((before) => (before && gone(before) ? undefined : before));
        setDeletionEvents((n) => n + 1);
      }
    });
    return () => {
      stop();
      history.close();
      saveDrafts(id);
    };
  }, []);

  // A home can take the messages off the screen, which must not look like a pause in a gesture.
  useLayoutEffect(() => {
    const stop = new AbortController();
    const options = { capture: true, passive: true, signal: stop.signal };
    for (const type of ["wheel", "touchmove", "keydown"])
      addEventListener(type, (event) => history.noteInput(event.timeStamp), options);
    return () => stop.abort();
  }, []);

  useLayoutEffect(() => {
    const hit = route.value.message;
    const searched = hitDates.peek();
    hitDates.value = undefined;
    if (searched?.chat === id) history.open(searched);
    if (hit !== undefined) history.show({ id: hit, align: "center" });
    else
      history.show(firstUnread && !history.page.peek() ? { id: firstUnread, align: "start" } : {});
  }, [route.value]);

  const continuedIn = useContinuation(chat);
  const error = history.error.value;
  const locked = isKind(error, "quorum") && error;
  const blocked = outbox.value.find((item) => item.chat === id && isKind(item.error, "quorum"));
  const partner = chat.partner ? personOf(chat.partner) : undefined;
  return (
    <div class="chat">
      <div class="bar">
        <IconButton
          icon="back"
          label="Back to chats"
          class="phone-only"
          onClick={() => openChat(undefined)}
        />
        <Avatar id={chat.partner ?? id} name={title} size="small" />
        <div class="grow">
          <h1 ref={heading} tabIndex={-1}>
            <bdi>{title || "Chat"}</bdi>
          </h1>
          <small>
            <bdi>
              {partner?.username
                ? `@${clean(partner.username)}`
                : chat.partner
                  ? `Account ${shortId(chat.partner)}`
                  : KINDS[chat.kind]}
            </bdi>
          </small>
        </div>
        <KeyHoldersButton chat={id} />
        <IconButton icon="info" label="Chat details" onClick={() => openDetails(id)} />
      </div>
      {partner?.formerAccount && (
        <div class="banner warning" role="alert">
          <Icon name="warning" />
          <span class="grow">
            <b>
              <bdi>@{clean(partner.username ?? "")}</bdi> belonged to another account before.
            </b>{" "}
            This may be somebody else. Ask them by another way before you share anything private.
          </span>
          <ActionButton
            action={() =>
              me().find(`@${partner.username}`, { acceptChange: true }).then(reloadPeople)
            }
          >
            I have checked
          </ActionButton>
        </div>
      )}
      <PendingDeletions chat={chat} events={deletionEvents} />
      <UnfinishedDeletion chat={chat} />
      {locked ? (
        <Locked chat={id} error={locked} />
      ) : (
        <>
          {!!error && (
            <div class="banner warning">
              <div class="grow">
                <Explained error={error} />
              </div>
              <button class="button" onClick={() => history.retry()}>
                Try again
              </button>
            </div>
          )}
          <Messages chat={chat} history={history} firstUnread={firstUnread} refer={setReference} />
        </>
      )}
      {blocked && !locked && (
        <p class="banner warning" role="alert">
          <Icon name="lock" />
          <span class="grow">
            <b>Too few custodians answer.</b> Without them nothing can be encrypted for this chat.
            Keep this page open, and your message is sent when they are back.
          </span>
        </p>
      )}
      <OpenDatesBar history={history} />
      <DeletionBar chat={id} />
      {chat.request && <Request chat={chat} mayBlock={!isBlocked} />}
      {isBlocked && <BlockedBar account={chat.partner!} />}
      <RulesBar chat={chat} />
      {whyReadOnly(chat) ? (
        <p class="banner read-only">{whyReadOnly(chat)}</p>
      ) : continuedIn && !draftOf(id) && reference?.kind !== "edit" ? (
        <div class="banner">
          <p class="grow">You both started a chat. New messages go into the earlier one.</p>
          <button class="button primary" onClick={() => openChat(continuedIn)}>
            Continue there
          </button>
        </div>
      ) : (
        <Composer chat={id} history={history} reference={reference} refer={setReference} />
      )}
    </div>
  );
}

/** Returns the dialogue that both people use in place of this one, if they have begun two. */
function useContinuation({ id, partner }: ChatState): string | undefined {
  const all = partner ? [...(chats.value?.values() ?? [])] : [];
  const open = all.filter((other) => other.partner === partner && !other.partnerLeft);
  const state = open.map((other) => `${other.id} ${other.request}`).sort();
  const load = async () => (open.length > 1 ? me().chat(id).continuedIn() : undefined);
  return useLoad(load, [state.join()], open.length > 1 ? CONTINUATION_CHECK_MS : undefined).value;
}

const speak = (message: Message) => announce(`${handleOf(message.account)}: ${gist(message)}`);

function whyReadOnly(chat: ChatState): string | undefined {
  if (chat.needsUpdate) return "This chat needs a later version of the app. Update the app.";
  if (chat.takedown !== undefined)
    return `The operator has taken this chat down: ${clean(chat.takedown)}`;
  if (chat.banned) return "An admin has banned you from writing here.";
  if (chat.partnerLeft)
    return "The other person has left this chat. To write to them, start a new one.";
  if (chat.kind === "channel" && !isAdmin(chat)) return "Only admins write in this channel.";
}

function Request({ chat, mayBlock }: { chat: ChatState; mayBlock: boolean }) {
  const { id, partner } = chat;
  async function accept() {
    if (!partner) await rememberFirstTitle(id, await titleOf(id));
    await me().chat(id).accept();
    await loadChats(chat.home);
  }
  async function decline() {
    // A home can show one of the user's own chats as spam.
    if ((await titleState(id)) === "changed") await requireKnownTitle(id);
    await leave(id);
  }
  return (
    <div class="banner">
      <p class="grow">
        {partner ? "This person wants to chat with you." : "Somebody added you to this chat."}
      </p>
      <div class="buttons">
        <ActionButton class="primary" action={accept}>
          Accept
        </ActionButton>
        <ActionButton action={decline}>Decline</ActionButton>
        {partner && mayBlock && (
          <button class="button danger" onClick={() => block(partner, id)}>
            Block
          </button>
        )}
      </div>
    </div>
  );
}
