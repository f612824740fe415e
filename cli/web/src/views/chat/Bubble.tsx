import { findImported, type DeleteOptions, type Message } from "@quorate/sdk";
import { useMemo, useState } from "preact/hooks";
import { explain } from "../../lib/errors.ts";
import { date, dateTime, day, time } from "../../lib/format.ts";
import { Refusal } from "../../lib/metadata/index.ts";
import { dateOf, forwardedAccount, gist, readingOf, senderIdOf } from "../../lib/reading.ts";
import { clean, fileName } from "../../lib/text.ts";
import { deleteMessage } from "../../state/deletions.ts";
import type { History } from "../../state/history.ts";
import { chats } from "../../state/inbox.ts";
import { discard, retry, sendOriginal, type Outgoing } from "../../state/outbox.ts";
import { nameOf } from "../../state/people.ts";
import { Avatar, colour } from "../../ui/Avatar.tsx";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton, copy } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { openMenu } from "../../ui/Menu.tsx";
import { withAnnouncement } from "../account/Logins.tsx";
import { Attachments } from "./Attachments.tsx";
import type { Reference } from "./Composer.tsx";
import { MediaNote, Sender, Text } from "./Content.tsx";
import { Handle, Who } from "./Names.tsx";
import { ShowMonth, useOldKey, withDates } from "./OldDates.tsx";
import { askToReport, mayReport } from "./Report.tsx";
import { AdminsCanRead } from "./Rules.tsx";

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
  const { imported, reply, forwardedFrom, action, media, spans } = readingOf(message);
  const sender = imported ? clean(imported.sender) : mine ? "You" : nameOf(account);
  const [senderId, dateMs] = [senderIdOf(message), dateOf(message)];
  // An imported message never looks like one of a member, or like a line of the app.
  const isOwn = mine && !imported;
  const origin = forwardedAccount(message);
  const isNamed = named || !!imported;
  const showActions = (event: Event) =>
    openMenu(event.currentTarget as Element, "Message actions", [
      { label: "Reply", icon: "reply", run: () => refer({ kind: "reply", message }) },
      mine && { label: "Edit", icon: "edit", run: () => refer({ kind: "edit", message }) },
      !!text && { label: "Copy text", icon: "copy", run: () => copy(text) },
      mayReport(message) && {
        label: "Report",
        icon: "warning",
        run: () => askToReport(message, history),
      },
      {
        label: "Delete",
        icon: "trash",
        danger: true,
        run: () => askToDelete(message, history, mayDelete),
      },
    ]);
  return (
    <>
      {newDay && (
        <p class={imported ? "day imported" : "day"}>
          {day(dateMs!)}
          {imported && " · imported"}
        </p>
      )}
      {firstUnread && <p class="divider new">New messages</p>}
      {unreadGapMs !== undefined && (
        <p class="divider new">
          Older unread messages. <ShowMonth dateMs={unreadGapMs} history={history} />
        </p>
      )}
      <article
        data-id={id}
        class={`message ${isOwn ? "mine" : ""} ${imported ? "imported" : ""} ${action ? "service" : ""} ${starts ? "starts" : ""} ${isNamed ? "named" : ""} ${found ? "found" : ""}`}
      >
        {isNamed && starts && !action && <Avatar id={senderId} name={sender} size="small" />}
        <div class="bubble" id={`message-${id}`}>
          <b class={isNamed && starts ? `sender colour-${colour(senderId)}` : "hidden-visually"}>
            {!action && <bdi>{sender}</bdi>}
            {imported ? <Importer message={message} /> : !mine && <Handle account={account} />}
          </b>
          {forwardedFrom && (
            <small class="claim">
              Forwarded from{" "}
              {origin ? <Who account={origin} short /> : <bdi>{clean(forwardedFrom)}</bdi>}
            </small>
          )}
          {reply?.to === "stored" && <Quote id={reply.id} history={history} />}
          {reply?.to === "imported" && (
            <ImportedQuote reply={message} id={reply.id} history={history} />
          )}
          {reply?.to === "elsewhere" && <small class="claim">Reply to another chat</small>}
          {action && <i class="action">{action} </i>}
          {media && <MediaNote media={media} files={message.files} />}
          <Attachments
            message={message}
            label={isOwn ? "Your photo" : `Photo from ${sender}`}
            history={history}
          />
          {spans.length > 0 && <Text spans={spans} />}
          <small class="meta" title={`${imported ? "Imported on " : ""}${dateTime(sentMs)}`}>
            {(message.revision > 0 || imported?.edited) && "edited "}
            {dateMs === undefined ? `imported on ${date(sentMs)}` : time(dateMs)}
            {isOwn && (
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

/** Names the account that has stored an imported message. Only that is known about its origin. */
function Importer({ message: { mine, account } }: { message: Message }) {
  return (
    <span class="handle"> imported by {mine ? "you" : <Handle account={account} alone />}</span>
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

/** Searches run one after another, so that a page of forged replies causes no flood of reads. */
let searches: Promise<unknown> = Promise.resolve();

/** Quotes the message that the account of `reply` has stored with the imported id `id`. */
function ImportedQuote({ reply, id, history }: { reply: Message; id: number; history: History }) {
  const isTarget = (message: Message) =>
    message.account === reply.account &&
    message.id < reply.id &&
    readingOf(message).imported?.id === id;
  const [closedMs, setClosedMs] = useState<number>();
  const old = history.dates.rangeOf(closedMs ?? reply.keyMs);
  const near = history.page.peek()?.messages.findLast(isTarget);
  const far = useLoad(
    async (signal) => {
      if (near) return { id: near.id };
      const search = searches.then(() => findImported(history.chat, reply, id, { old, signal }));
      searches = search.catch(() => {});
      const found = await search;
      setClosedMs((before) => before ?? found.closedMs);
      return { id: found.message?.id };
    },
    [id, old],
  );
  const target = near?.id ?? far.value?.id;
  if (target !== undefined) return <Quote id={target} history={history} importer={reply.account} />;
  return (
    <span class="quote">
      <b>Reply</b>
      {closedMs !== undefined && !old ? (
        <ShowMonth dateMs={closedMs} history={history} />
      ) : (
        <span>{far.value || far.error ? "Message not available" : "…"}</span>
      )}
    </span>
  );
}

/** `importer` is an account that the bubble around the quote names already. */
function Quote({ id, history, importer }: { id: number; history: History; importer?: string }) {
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
  const claimed = quoted?.account === importer && quoted && readingOf(quoted).imported?.sender;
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
        {claimed ? <bdi>{clean(claimed)}</bdi> : quoted ? <Sender message={quoted} /> : "Reply"}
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
        message.chat,
        history.dates.monthOf(message.keyMs),
        (old) => run({ forMe, old }),
        message.mine && !forMe ? () => run({ hideOnly: true }) : undefined,
      );
    return (
      <Dialog title="Delete message" onClose={close}>
        <p>
          {forEveryone &&
            "If you delete it for everyone, the custodians destroy its key and sign that they did. "}
          {chats.value?.get(message.chat)?.partner &&
            "If you delete it for yourself, the other person is not told, and it is destroyed once you both have. "}
          This cannot be undone.{" "}
          {message.mine && <AdminsCanRead chat={message.chat} what="its text" unlessAdmin />}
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
  const isRefused = error instanceof Refusal;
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
        {text && <Text spans={[{ text }]} />}
        <small class="meta">
          {failed ? "Not sent" : error ? "Trying again" : "Sending"}
          <Icon name={failed ? "warning" : "clock"} />
        </small>
      </div>
      {(file || !!error) && (
        <p class="unsent-actions">
          {failed && <span role="alert">{explain(error)}</span>}
          {failed && (
            <button class="link" onClick={() => (isRefused ? sendOriginal : retry)(item)}>
              {isRefused ? "Send original with place and time" : "Retry"}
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
