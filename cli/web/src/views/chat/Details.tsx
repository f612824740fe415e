import { shortId, type Chat, type ChatState, type Member, type Outcome } from "@quorate/sdk";
import { useState } from "preact/hooks";
import { explain, isKind, PlainError } from "../../lib/errors.ts";
import { assured, count, date } from "../../lib/format.ts";
import { isolate } from "../../lib/text.ts";
import { setBlocked } from "../../state/blocks.ts";
import { chats, expireSummary, setChat, useSummary } from "../../state/inbox.ts";
import { nameOf } from "../../state/people.ts";
import { appLink, openChat } from "../../state/route.ts";
import { saveDeletion } from "../../state/saved-deletions.ts";
import { me } from "../../state/session.ts";
import { rememberTitle } from "../../state/titles.ts";
import { Avatar } from "../../ui/Avatar.tsx";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton, confirmAction, CopyButton, Field, Form } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { openMenu } from "../../ui/Menu.tsx";
import { Qr } from "../../ui/Qr.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { unblock, useIsBlocked } from "../account/Blocked.tsx";
import { withAnnouncement } from "../account/Logins.tsx";
import { Region } from "../account/Region.tsx";
import { withAccount } from "../inbox/NewChat.tsx";
import { RecentDeletions } from "../keys/Deletions.tsx";
import { requireKnownTitle } from "./KnownTitle.tsx";
import { Handle, Who } from "./Names.tsx";
import { AdminsCanRead, readersText, RemovedSection, TimerSection } from "./Rules.tsx";
import { WholeChatButtons } from "./WholeChat.tsx";

export const isAdmin = ({ role }: ChatState): boolean => role === "creator" || role === "admin";

function forget(chat: string): void {
  openChat(undefined);
  setChat(chat, undefined);
}

export const leave = (chat: string): Promise<void> =>
  withAnnouncement(chat, async () => {
    await me().chat(chat).leave();
    forget(chat);
  });

/** Also declines the chat `request`, in which the user has sent nothing. */
export function block(account: string, request?: string): void {
  const effect = request
    ? "You leave this chat."
    : "This chat stays, so that you can still delete what you sent.";
  const text = `They cannot write to you, add you to a chat, or delete your messages here. ${effect}`;
  confirmAction(`Block ${isolate(nameOf(account))}?`, text, "Block", async () => {
    await setBlocked(account, true);
    if (request) await leave(request);
    toast("Blocked");
  });
}

function askToLeave({ id, partner, role }: ChatState): void {
  const chat = me().chat(id);
  let hasLeft = false;
  /** Hiding cannot be undone, so it never precedes a departure that the rules can refuse. */
  async function deleteAndLeave() {
    if (!hasLeft) {
      const { members } = await chat.members();
      const isDeserted = partner && members.some((member) => member.role === "closed");
      // The last departure deletes the chat by itself.
      if (members.length === 1 || isDeserted) return leave(id);
      // Only a member can clear. Anybody can leave a dialogue in which the partner stays.
      if (partner) {
        // The partner can cancel the clearing, which must not bring this account's messages back.
        await chat.hideOwn();
        await chat.clear({ onProgress: saveDeletion }).catch((error: unknown) => {
          if (!isKind(error, "forbidden") || error.code !== "blocked") throw error;
          toast("This person has blocked you, so only your own messages were deleted");
        });
        return leave(id);
      }
      await chat.leave();
      hasLeft = true;
    }
    await chat.hideOwn().catch((error: unknown) => {
      if (isKind(error, "not_found")) return;
      throw new PlainError(
        `You have left, but your messages are not all hidden yet. ${explain(error)}`,
        { cause: error },
      );
    });
    forget(id);
  }
  openDialog((close) => (
    <Dialog title="Leave this chat?" onClose={close}>
      <p>
        You can no longer read it. Your messages stay for the others. If nobody is left, the chat is
        deleted. {role !== "subscriber" && <AdminsCanRead chat={id} what="texts that you hide" />}
      </p>
      {partner && (
        <p>
          Or delete all messages and files for both of you first. For a day, the other person may be
          able to bring back theirs, but not yours. If they have blocked you, only yours are
          deleted.
        </p>
      )}
      <div class="buttons">
        {role !== "subscriber" && (
          <ActionButton
            class="danger"
            action={() => withAnnouncement(id, deleteAndLeave).then(close)}
          >
            {partner ? "Delete for both and leave" : "Hide my messages and leave"}
          </ActionButton>
        )}
        <ActionButton class="danger" action={() => leave(id).then(close)}>
          Leave
        </ActionButton>
        <button class="button" onClick={close}>
          Cancel
        </button>
      </div>
    </Dialog>
  ));
}

export function openDetails(id: string): void {
  const WhileMember = ({ close }: { close: () => void }) => {
    const state = chats.value?.get(id);
    return state ? <Details state={state} close={close} /> : null;
  };
  const open = () => openDialog((close) => <WhileMember close={close} />);
  requireKnownTitle(id).then(open, console.debug);
}

function Details({ state, close }: { state: ChatState; close: () => void }) {
  const { id, partner, kind } = state;
  const chat = me().chat(id);
  const { title } = useSummary(state);
  const isBlocked = useIsBlocked(partner);
  const isShared = kind === "group" || kind === "channel";
  const manages = isAdmin(state) && isShared;
  return (
    <Dialog title="Chat details" onClose={close}>
      <div class="row">
        <Avatar id={partner ?? id} name={title} size="large" />
        <div class="grow">
          <b>
            <bdi>{title}</bdi>
          </b>
          <small>{partner ? `Account ${shortId(partner)}` : `Chat ${shortId(id)}`}</small>
        </div>
        {manages && (
          <button class="button" onClick={() => askForTitle(chat, title)}>
            Rename
          </button>
        )}
      </div>
      <TimerSection chat={state} maySet={isAdmin(state)} />
      {isShared && <RemovedSection chat={state} maySet={manages} />}
      <Members chat={chat} state={state} manages={manages} />
      {manages && <Invites chat={chat} state={state} />}
      <Region home={state.home} text="The messages and files of this chat are stored here." />
      <RecentDeletions chat={id} />
      <section>
        <div class="buttons">
          {kind !== "own" && (
            <button class="button danger" onClick={() => askToLeave(state)}>
              Leave chat
            </button>
          )}
          <WholeChatButtons chat={state} />
          {partner && isBlocked && (
            <ActionButton action={() => unblock(partner)}>Unblock</ActionButton>
          )}
          {partner && !isBlocked && (
            <button class="button danger" onClick={() => block(partner)}>
              Block
            </button>
          )}
        </div>
      </section>
    </Dialog>
  );
}

function askForTitle(chat: Chat, title: string): void {
  openDialog((close) => (
    <Dialog title="Rename" onClose={close}>
      <Form
        submit="Save"
        action={async (field) => {
          await chat.rename(field("title"));
          await rememberTitle(chat.id, field("title"));
          expireSummary(chat.id);
          close();
        }}
      >
        <Field
          label="Group name"
          name="title"
          defaultValue={title}
          maxLength={128}
          required
          autofocus
        />
      </Form>
    </Dialog>
  ));
}

const ROLES = { creator: "Creator", admin: "Admin", member: "", closed: "Account closed" };

function Members({ chat, state, manages }: { chat: Chat; state: ChatState; manages: boolean }) {
  const [after, setAfter] = useState<string>();
  const page = useLoad(() => chat.members({ after }), [after, state]);

  function showActions(anchor: Element, { account, role }: Member) {
    const name = isolate(nameOf(account));
    const other = role === "admin" ? "member" : "admin";
    const report = (done: string) => (outcome: Outcome) => {
      toast(assured(done, outcome));
      page.reload();
    };
    const setRole = () => chat.setRole(account, other).then(report("Changed the role"));
    const change = () => withAnnouncement(chat.id, setRole).catch((error) => toast(explain(error)));
    const remove = () => chat.remove(account).then(report("Removed"));
    openMenu(anchor, "Member actions", [
      role !== "closed" && { label: `Make ${other}`, icon: "key", run: change },
      {
        label: "Remove",
        icon: "trash",
        danger: true,
        run: () =>
          confirmAction(`Remove ${name}?`, "They can no longer open this chat.", "Remove", remove),
      },
    ]);
  }

  return (
    <section>
      <h3>Members</h3>
      <Problem error={page.error} />
      <ul class="rows" aria-label="Members">
        {page.value?.members.map((member) => (
          <li key={member.account}>
            <Avatar id={member.account} name={nameOf(member.account)} size="small" />
            <div class="grow">
              <b>
                <bdi>{nameOf(member.account)}</bdi>
              </b>
              <small>
                <Handle account={member.account} />
              </small>
            </div>
            {member.bot && <span class="tag">Bot</span>}
            {!state.partner && ROLES[member.role] && <span class="tag">{ROLES[member.role]}</span>}
            {manages && member.role !== "creator" && member.account !== me().account && (
              <button
                class="icon-button"
                aria-label={`Actions for ${nameOf(member.account)}`}
                aria-haspopup="menu"
                onClick={(event) => showActions(event.currentTarget, member)}
              >
                <Icon name="more" />
              </button>
            )}
          </li>
        ))}
      </ul>
      {(page.value?.next ?? after) && (
        <button class="button" onClick={() => setAfter(page.value?.next)}>
          {page.value?.next ? "Next members" : "Back to the first"}
        </button>
      )}
      {manages && (
        <Form
          inline
          submit="Add"
          action={(field, form) =>
            withAccount(field("who"), async (account) => {
              await chat.add(account);
              form.reset();
              page.reload();
            })
          }
        >
          <Field label="Add by username" name="who" placeholder="@name" verbatim required />
        </Form>
      )}
      {(manages || state.public) && <small>{readersText(state)}</small>}
    </section>
  );
}

const reveal = (element: Element | null) => element?.scrollIntoView({ block: "nearest" });

function Invites({ chat, state }: { chat: Chat; state: ChatState }) {
  const invites = useLoad(() => chat.invites(), []);
  const [made, setMade] = useState<{ key: string; url: string }>();
  async function create(field: (name: string) => string) {
    const { key, link } = await chat.invite({ uses: Number(field("uses")) });
    setMade({ key, url: appLink("join", link) });
    invites.reload();
  }
  async function revoke(key: string) {
    toast(assured("Revoked the link", await chat.revokeInvite(key)));
    if (key === made?.key) setMade(undefined);
    invites.reload();
  }
  return (
    <section>
      <h3>Invite links</h3>
      <Problem error={invites.error} />
      <ul class="rows" aria-label="Invite links">
        {invites.value?.map(({ key, issuer, uses, expiresMs }) => (
          <li key={key}>
            <Icon name="link" />
            <div class="grow">
              <b>
                By <Who account={issuer} />
              </b>
              <small>
                {count(uses, "use")} left, until {date(expiresMs)}
              </small>
            </div>
            <ActionButton
              class="quiet danger"
              label={`Revoke invite ${key.slice(-64, -56)}`}
              action={() => revoke(key)}
            >
              Revoke
            </ActionButton>
          </li>
        ))}
      </ul>
      <Form inline submit="Create invite link" action={create}>
        <label class="field">
          For
          <select name="uses">
            <option value="1">One person</option>
            <option value="10">Up to 10 people</option>
            <option value="100">Up to 100 people</option>
          </select>
        </label>
      </Form>
      <small>{readersText(state)}</small>
      {made && (
        <div key={made.key} class="stack" ref={reveal}>
          <div class="form inline">
            <Field label="Invite link" value={made.url} readOnly />
            <CopyButton text={made.url} />
          </div>
          <small role="status">Whoever has this link can join. It is shown only now.</small>
          <Qr text={made.url} label="QR code of the invite link" />
        </div>
      )}
    </section>
  );
}
