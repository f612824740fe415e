import { signal } from "@preact/signals";
import type { DeleteOptions, Deletion, DeletionWaitOptions, Message } from "@quorate/sdk";
import { sleep } from "../lib/errors.ts";
import { apply } from "./changes.ts";
import { saveDeletion } from "./saved-deletions.ts";
import { me } from "./session.ts";

/** The deletions that were made or opened since the page was loaded, the newest last. */
export const deletions = signal<Deletion[]>([]);
const MAX_DELETIONS = 50;

export function updateDeletion(deletion: Deletion): void {
  const all = deletions.value;
  deletions.value = all.some(({ id }) => id === deletion.id)
    ? all.map((other) => (other.id === deletion.id ? deletion : other))
    : [...all, deletion].slice(-MAX_DELETIONS);
}

/** Returns once the content is hidden. The custodians' signatures arrive in `deletions` afterwards. */
function destroy(start: (options: DeletionWaitOptions) => Promise<Deletion | undefined>) {
  return new Promise<Deletion | undefined>((resolve, reject) => {
    function onProgress(deletion: Deletion) {
      saveDeletion(deletion);
      updateDeletion(deletion);
      resolve(deletion);
    }
    start({ wait: "unreadable", onProgress }).then(
      (deletion) => (deletion ? collectSignatures(deletion) : resolve(undefined)),
      reject,
    );
  });
}

export async function deleteMessage(message: Message, options: DeleteOptions): Promise<void> {
  if (options.forMe || options.hideOnly) {
    // The call goes on after the message is hidden, to have its key replaced.
    await new Promise((onProgress, reject) => {
      message.delete({ ...options, onProgress }).catch(reject);
    });
  } else await destroy((how) => message.delete({ ...options, ...how }));
  apply({ type: "deleted", chat: message.chat, ranges: [[message.id, message.id]], files: [] });
}

/** Clears or deletes a chat. Returns undefined if there was nothing to clear. */
export async function deleteWholeChat(id: string, scope: "clear" | "chat") {
  const chat = me().chat(id);
  const deletion = await destroy((how) => (scope === "clear" ? chat.clear(how) : chat.delete(how)));
  apply({ type: "reset", chat: id });
  return deletion;
}

/** Reads the state of a chat's pending deletions again, because anybody may have cancelled one. */
export function refreshPending(chat: string): void {
  for (const deletion of deletions.peek()) {
    if (deletion.chat === chat && deletion.level === "pending")
      deletion.refresh().then(updateDeletion, console.warn);
  }
}

/** Follows for about a minute the custodians that sign after the deletion is proven. */
async function collectSignatures(deletion: Deletion): Promise<void> {
  for (let round = 1; round <= 15; round++) {
    if (deletion.custodians.every(({ state }) => state !== "waiting")) return;
    if (deletion.level === "pending" || deletion.level === "cancelled") return;
    await sleep(500 * round);
    deletion = await deletion.refresh().catch(() => deletion);
    updateDeletion(deletion);
  }
}
