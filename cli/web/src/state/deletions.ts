import { signal } from "@preact/signals";
import type { DeleteOptions, Deletion, Message } from "@quorate/sdk";
import { sleep } from "../lib/errors.ts";
import { apply } from "./changes.ts";

/** The deletions that were made since the page was loaded, the newest last. */
export const deletions = signal<Deletion[]>([]);
const MAX_DELETIONS = 50;

export function updateDeletion(deletion: Deletion): void {
  const all = deletions.value;
  deletions.value = all.some(({ id }) => id === deletion.id)
    ? all.map((other) => (other.id === deletion.id ? deletion : other))
    : [...all, deletion].slice(-MAX_DELETIONS);
}

/** Returns once the message is hidden. The custodians' signatures arrive in `deletions` afterwards. */
export function deleteMessage(message: Message, options: DeleteOptions): Promise<void> {
  const destroys = !options.forMe && !options.hideOnly;
  return new Promise((resolve, reject) => {
    let hidden = false;
    function onProgress(deletion: Deletion) {
      if (destroys) updateDeletion(deletion);
      if (!hidden)
        apply({ type: "deleted", chat: message.chat, ranges: [[message.id, message.id]] });
      hidden = true;
      resolve();
    }
    message
      .delete({ ...options, wait: destroys ? "unreadable" : "hidden", onProgress })
      .then((deletion) => {
        onProgress(deletion);
        if (destroys) void collectSignatures(deletion);
      }, reject);
  });
}

/** Follows for about a minute the custodians that sign after the deletion is proven. */
async function collectSignatures(deletion: Deletion): Promise<void> {
  for (let round = 1; round <= 15; round++) {
    if (deletion.custodians.every(({ state }) => state !== "waiting")) return;
    await sleep(500 * round);
    deletion = await deletion.refresh().catch(() => deletion);
    updateDeletion(deletion);
  }
}
