import { shortId, type DeleteOptions, type Message } from "@quorate/sdk";
import { useMemo, useState } from "preact/hooks";
import { explain } from "../../lib/errors.ts";
import { dateTime, day, time } from "../../lib/format.ts";
import { clean, fileName, gist, linkify } from "../../lib/text.ts";
import { deleteMessage } from "../../state/deletions.ts";
import type { History } from "../../state/history.ts";
import { discard, retry, type Outgoing } from "../../state/outbox.ts";
import { nameOf, personOf } from "../../state/people.ts";
import { Avatar, colour } from "../../ui/Avatar.tsx";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton, copy } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { openMenu } from "../../ui/Menu.tsx";
import { withAnnouncement } from "../account/Logins.tsx";
import { Attachments } from "./Attachments.tsx";
import type { Reference } from "./Composer.tsx";
import { ShowMonth, useOldKey, withDates } from "./OldDates.tsx";

/** Longer texts are folded, so that one message cannot fill the screen or stall the page. */
const FOLDED = /^(?:[^\n]{0,200}\n?){0,30}/u;

interface Props {
  message: Message;
  history: History;
  refer: (reference: Reference) => void;
  newDay: boolean;
  firstUnread: boolean;
  /** The date of the unread messages before this one, if they are not open. */
  unreadGapMs: number | undefined;
  /** Whether it is the first of a block from one sender. */
  starts: boolean;
  /** Whether the sender's name is shown. */
  named: boolean;
  read: boolean;
  found: boolean;
  mayDelete: boolean;
}

/** A message. It is drawn again only if one of its properties has changed. */
export const Bubble = (props: Props) => useMemo(() => <Stored {...props} />, Object.values(props));

function Stored({
  message,
  history,
  refer,
  newDay,
  firstUnread,
  unreadGapMs,
  starts,
  named,
  read,
  found,
  mayDelete,
}: Props) {
  const { id, account, mine, text, sentMs } = message;
  const sender = mine ? "You" : nameOf(account);
  const claim = message.forwardedFrom ?? message.importedFrom;
  const showActions = (event: Event) =>
    openMenu(event.currentTarget as Element, "Message actions", [
      { label: "Reply", icon: "reply", run: () => refer({ kind: "reply", message }) },
      mine && { label: "Edit", icon: "edit", run: () => refer({ kind: "edit", message }) },
      !!text && { label: "Copy text", icon: "copy", run: () => copy(text) },
      {
        label: "Delete",
        icon: "trash",
        danger: true,
        run: () => askToDelete(message, history, mayDelete),
      },
    ]);
  return (
    <>
      {newDay && <p class="day">{day(sentMs)}</p>}
      {firstUnread && <p class="divider new">New messages</p>}
      {unreadGapMs !== undefined && (
        <p class="divider new">
          Older unread messages. <ShowMonth dateMs={unreadGapMs} history={history} />
        </p>
      )}
      <article
        data-id={id}
        class={`message ${mine ? "mine" : ""} ${starts ? "starts" : ""} ${named ? "named" : ""} ${found ? "found" : ""}`}
      >
        {named && starts && <Avatar id={account} name={sender} size="small" />}
        <div class="bubble" id={`message-${id}`}>
          <b class={named && starts ? `sender colour-${colour(account)}` : "hidden-visually"}>
            <bdi>{sender}</bdi>
            {named && starts && <Handle account={account} />}
          </b>
          {claim !== undefined && (
            <small class="claim">
              {message.forwardedFrom === undefined ? "Imported" : "Forwarded"} from{" "}
              <bdi>{clean(claim) || "somebody"}</bdi>
            </small>
          )}
          {message.replyTo !== undefined && <Quote id={message.replyTo} history={history} />}
          <Attachments message={message} sender={sender} history={history} />
          {text ? (
            <Text text={text} />
          ) : (
            !message.files.length && <i>This app cannot show this kind of message.</i>
          )}
          <small class="meta" title={dateTime(sentMs)}>
            {message.revision > 0 && "edited "}
            {time(sentMs)}
            {mine && (
              <span role="img" aria-label={read ? "Read" : "Sent"}>
                <Icon name={read ? "checks" : "check"} />
              </span>
            )}
          </small>
        </div>
        <button
          class="icon-button actions"
          // The arrow keys lead here. A stop of Tab for each message would hide the composer behind hundreds of them.
          tabIndex={-1}
          aria-label="Message actions"
          aria-describedby={`message-${id}`}
          aria-haspopup="menu"
          onClick={showActions}
        >
          <Icon name="more" />
        </button>
      </article>
    </>
  );
}

/** What tells two people with one display name apart. */
export function Handle({ account }: { account: string }) {
  const person = personOf(account);
  const handle = person?.username ? `@${clean(person.username)}` : shortId(account);
  return (
    <span class="handle">
      {" "}
      {handle !== nameOf(account) && <bdi>{handle}</bdi>}
      {person?.formerAccount && (
        <>
          {" "}
          <span class="status bad">
            <Icon name="warning" /> was another account before
          </span>
        </>
      )}
    </span>
  );
}

function Text({ text }: { text: string }) {
  const [whole, setWhole] = useState(false);
  const shown = whole ? text : FOLDED.exec(text)![0];
  return (
    <>
      <span class="text" dir="auto">
        {linkify(shown).map(({ text, href }) =>
          href ? (
            <a href={href} dir="ltr" target="_blank" rel="noopener noreferrer">
              {text}
            </a>
          ) : (
            text
          ),
        )}
      </span>
      {shown.length < text.length && (
        <button class="link" onClick={() => setWhole(true)}>
          Show all
        </button>
      )}
    </>
  );
}

/** Stands for a message that was edited outside the dates of its page. */
export function ClosedBubble({
  id,
  dateMs,
  history,
}: {
  id: number;
  dateMs: number;
  history: History;
}) {
  const old = history.dates.rangeOf(dateMs);
  const { error } = useLoad(
    async (signal) => {
      const message = old && (await history.chat.message(id, { old, signal }));
      if (message) history.apply({ type: "message", chat: message.chat, message });
    },
    [old],
  );
  return (
    <article data-id={id} class="message starts">
      <div class="bubble">
        <i>This message was edited later.</i> <ShowMonth dateMs={dateMs} history={history} />
        <Problem error={error} />
      </div>
    </article>
  );
}

function Quote({ id, history }: { id: number; history: History }) {
  const near = history.page.peek()?.messages.find((message) => message.id === id);
  const edits = history.edits.value;
  const { old, offer, onError } = useOldKey(history);
  const far = useLoad(
    async (signal) => ({
      edits,
      message: near ?? (await history.chat.message(id, { old, signal }).catch(onError)),
    }),
    [id, edits, old],
  );
  const fresh = far.value?.edits === edits ? far.value : undefined;
  const quoted = near ?? fresh?.message;
  if (!quoted && offer)
    return (
      <span class="quote">
        <b>Reply</b>
        {offer}
      </span>
    );
  return (
    <button class="quote" disabled={!quoted} onClick={() => history.show({ id, align: "center" })}>
      <b>
        <bdi>{quoted ? (quoted.mine ? "You" : nameOf(quoted.account)) : "Reply"}</bdi>
      </b>
      <bdi>
        {quoted
          ? gist(quoted)
          : fresh
            ? "Deleted message"
            : far.error
              ? "Message not available"
              : "…"}
      </bdi>
    </button>
  );
}

function askToDelete(message: Message, history: History, forEveryone: boolean): void {
  openDialog((close) => {
    const run = (options: DeleteOptions) =>
      withAnnouncement(message.chat, async () => {
        await deleteMessage(message, options);
        close();
        // The button that had the focus has gone with its message.
        setTimeout(() =>
          document.querySelector<HTMLElement>(".scroller")?.focus({ preventScroll: true }),
        );
      });
    const remove = (forMe: boolean) => () =>
      withDates(
        history.dates.monthOf(message.keyMs),
        (old) => run({ forMe, old }),
        message.mine && !forMe ? () => run({ hideOnly: true }) : undefined,
      );
    return (
      <Dialog title="Delete message" onClose={close}>
        <p>
          {forEveryone &&
            "If you delete it for everyone, the custodians destroy its key and sign that they did. "}
          This cannot be undone.
        </p>
        <div class="buttons">
          {forEveryone && (
            <ActionButton class="danger" action={remove(false)}>
              Delete for everyone
            </ActionButton>
          )}
          <ActionButton action={remove(true)}>Delete for me</ActionButton>
        </div>
      </Dialog>
    );
  });
}

export function OutgoingBubble({ item, history }: { item: Outgoing; history: History }) {
  const { text, file, replyTo, error, failed } = item;
  return (
    <div class="message mine unsent">
      <div class="bubble">
        {replyTo !== undefined && <Quote id={replyTo} history={history} />}
        {file && (
          <span class="upload">
            <bdi>{fileName(file.name)}</bdi>
            <progress aria-label="Upload" value={item.progress ?? 0} />
          </span>
        )}
        {text && <Text text={text} />}
        <small class="meta">
          {failed ? "Not sent" : error ? "Trying again" : "Sending"}
          <Icon name={failed ? "warning" : "clock"} />
        </small>
      </div>
      {(file || !!error) && (
        <p class="unsent-actions">
          {failed && <span role="alert">{explain(error)}</span>}
          {failed && (
            <button class="link" onClick={() => retry(item)}>
              Retry
            </button>
          )}
          <button class="link" onClick={() => discard(item)}>
            {failed ? "Discard" : "Stop sending"}
          </button>
        </p>
      )}
    </div>
  );
}
