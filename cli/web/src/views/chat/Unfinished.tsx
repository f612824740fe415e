// Offers the step that finishes a deletion, if the SDK has not finished it by itself.

import type { ChatState } from "@quorate/sdk";
import { useEffect, useState } from "preact/hooks";
import { me } from "../../state/session.ts";
import { ActionButton } from "../../ui/forms.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { withDates } from "./OldDates.tsx";

/** How long the SDK gets to finish a deletion before the user hears of it. */
const PATIENCE_MS = 5_000;

/** Whether a deletion in an accepted chat has stayed unfinished. */
export function useStalled({ unfinishedDeletion, request }: ChatState): boolean {
  const waits = unfinishedDeletion && !request;
  const [hasLasted, setLasted] = useState(false);
  useEffect(() => {
    setLasted(false);
    if (!waits) return;
    const timer = setTimeout(() => setLasted(true), PATIENCE_MS);
    return () => clearTimeout(timer);
  }, [waits]);
  return waits && hasLasted;
}

export function UnfinishedDeletion({ chat }: { chat: ChatState }) {
  if (!useStalled(chat)) return null;
  const finish = () =>
    withDates(chat.id, undefined, async (old) => {
      const hasSigned = await me().chat(chat.id).retryDeletions({ old });
      toast(hasSigned ? "The custodians now destroy the key" : "Nothing is left to finish");
    });
  return (
    <div class="banner">
      <Icon name="key" />
      <p class="grow" role="status">
        <b>A deletion here is not finished.</b> Its content is hidden, but its key still exists. To
        replace that key, the server opens the messages of the same days.
      </p>
      <ActionButton action={finish}>Finish deletion</ActionButton>
    </div>
  );
}
