// Clears or deletes a chat, and shows such deletions while they can be cancelled.

import type { Chat, ChatState, DeletionScope } from "@quorate/sdk";
import { dateTime } from "../../lib/format.ts";
import { apply } from "../../state/changes.ts";
import { deleteWholeChat, deletions, refreshPending } from "../../state/deletions.ts";
import { me } from "../../state/session.ts";
import { closeDialogs } from "../../ui/Dialog.tsx";
import { ActionButton, confirmAction } from "../../ui/forms.tsx";
import { useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { withAnnouncement } from "../account/Logins.tsx";
import { openProof } from "../keys/Deletions.tsx";
import { Who } from "./Names.tsx";

export const mayClear = ({ partner, role }: ChatState) =>
  !!partner || role === "creator" || role === "admin";

function ask({ id, partner, kind }: ChatState, scope: "clear" | "chat"): void {
  const verb = scope === "clear" ? "Clear" : "Delete";
  const effect =
    scope === "clear"
      ? "All its messages and files are deleted for everyone. The chat and its members stay."
      : "The chat ends for everyone, with all its messages and files.";
  const undo =
    kind === "own"
      ? "This cannot be undone."
      : `They are hidden at once. If the chat has other members, they are told, and ${partner ? "either of you" : "any admin"} can cancel it for 24 hours. Otherwise nobody can.`;
  const limit = partner
    ? " If the other person has blocked you, you can delete only your own messages."
    : "";
  const text = `${effect} ${undo} The custodians then destroy the keys, and sign that they did.${limit}`;
  confirmAction(`${verb} this chat?`, text, `${verb} for everyone`, () =>
    withAnnouncement(id, async () => {
      const deletion = await deleteWholeChat(id, scope);
      closeDialogs();
      if (deletion) openProof(deletion.id);
      else toast("The chat is empty already");
    }),
  );
}

export function WholeChatButtons({ chat }: { chat: ChatState }) {
  if (!mayClear(chat)) return null;
  return (
    <>
      <button class="button danger" onClick={() => ask(chat, "clear")}>
        Clear chat
      </button>
      {(chat.partner || chat.role === "creator") && (
        <button class="button danger" onClick={() => ask(chat, "chat")}>
          Delete chat
        </button>
      )}
    </>
  );
}

const PENDING: Record<DeletionScope, string> = {
  chat: "deleted this chat. Its messages",
  clear: "cleared this chat. Its earlier messages",
  messages: "deleted many messages. They",
};

const BANNERS_MAX = 3;

type Pending = Awaited<ReturnType<Chat["pendingDeletions"]>>[number];

/** Groups the deletions that one sentence describes. Those of the whole chat come first. */
function grouped(pending: Pending[]): [key: string, Pending[]][] {
  const groups = new Map<string, Pending[]>();
  for (const scope of Object.keys(PENDING)) {
    for (const listed of pending.filter((each) => each.scope === scope)) {
      // A home must not pass off this page's own deletion as somebody else's.
      const own = deletions.peek().find(({ id }) => id === listed.id);
      const each = own ? { ...listed, account: me().account, scope: own.scope } : listed;
      const key = `${each.account} ${each.scope}`;
      if (!groups.has(key)) groups.set(key, []);
      groups.get(key)!.push(each);
    }
  }
  return [...groups];
}

/** Shows large deletions while they can be cancelled, because a thief may have made them. */
export function PendingDeletions({ chat, events }: { chat: ChatState; events: number }) {
  const pending = useLoad(() => {
    refreshPending(chat.id);
    return me().chat(chat.id).pendingDeletions().then(grouped);
  }, [events, chat.pendingDeletion?.untilMs]);
  const shown = pending.value?.slice(0, BANNERS_MAX) ?? [];
  return (
    <>
      {shown.map(([key, group]) => (
        <PendingBanner key={key} chat={chat} group={group} />
      ))}
    </>
  );
}

/** Its button cancels only the deletions that its sentence describes. */
function PendingBanner({ chat, group }: { chat: ChatState; group: Pending[] }) {
  const { account, scope } = group[0]!;
  async function cancel() {
    for (const { id } of group) await me().chat(chat.id).cancelDeletion(id);
    apply({ type: "reset", chat: chat.id });
  }
  return (
    <div class="banner warning" role="alert">
      <Icon name="trash" />
      <p class="grow">
        <Who account={account} /> {account === me().account ? "have" : "has"} {PENDING[scope]} are
        hidden, and will be destroyed on{" "}
        {dateTime(Math.min(...group.map(({ untilMs }) => untilMs)))}.
        {group.length > 1 && ` These are ${group.length} deletions.`}
        {!mayClear(chat) && " Until then, an admin can bring them back."}
      </p>
      {mayClear(chat) && <ActionButton action={cancel}>Bring them back</ActionButton>}
    </div>
  );
}
