// Asks the user before old dates of a chat open to the home.

import { monthOf, type Dates } from "@quorate/sdk";
import { useEffect, useState } from "preact/hooks";
import { neededMs } from "../../lib/errors.ts";
import { list, month } from "../../lib/format.ts";
import { spanning } from "../../state/dates.ts";
import type { History } from "../../state/history.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton } from "../../ui/forms.tsx";
import { requireKnownTitle } from "./KnownTitle.tsx";

/** How long a date is shown before a click counts, so that a home cannot swap it under the pointer. */
const SHOWN_MS = 700;
/** The longest time that one click opens for an edit or a deletion. */
const ASKED_MS_MAX = 93 * 24 * 3_600_000;

function useShown(label: string): boolean {
  const [shown, setShown] = useState<string>();
  useEffect(() => {
    setShown(undefined);
    const timer = setTimeout(() => setShown(label), SHOWN_MS);
    return () => clearTimeout(timer);
  }, [label]);
  return shown === label;
}

const monthsOf = ({ fromMs, toMs }: Dates) =>
  [...new Set([fromMs, Math.max(fromMs, toMs - 1)].map(month))].join(" to ");

interface OpenButtonProps {
  label: string;
  /** The chat that the user has chosen by its title, or `undefined` if they mean all chats. */
  chat: string | undefined;
  open: () => void;
}

/** A button that opens the dates in its label, once the user knows the chat's title. */
export function OpenButton({ label, chat, open }: OpenButtonProps) {
  const isShown = useShown(label);
  const confirmAndOpen = () => (chat ? requireKnownTitle(chat).then(open, console.debug) : open());
  return (
    <button class="link" aria-disabled={!isShown} onClick={() => isShown && confirmAndOpen()}>
      {label}
    </button>
  );
}

/** Offers the month of a date that the home has named. */
export function ShowMonth({ dateMs, history }: { dateMs: number; history: History }) {
  const dates = monthOf(dateMs);
  const name = month(dates.fromMs);
  const open = () => history.open(dates);
  return name ? <OpenButton label={`Show ${name}`} chat={history.chat.id} open={open} /> : null;
}

export function OpenDatesBar({ history }: { history: History }) {
  const ranges = history.dates.ranges.value.toSorted((a, b) => a.fromMs - b.fromMs);
  if (!ranges.length) return null;
  return (
    <p class="banner" role="status">
      <small>Open to the server: {list(ranges.map(monthsOf))}</small>
    </p>
  );
}

/** Returns the open dates for a read. Once `onError` has seen that it needs others, `offer` is set. */
export function useOldKey(history: History, likelyMs?: number) {
  const [dateMs, setDateMs] = useState<number>();
  const old = history.dates.rangeOf(dateMs ?? likelyMs);
  return {
    old,
    offer: dateMs !== undefined && !old && <ShowMonth dateMs={dateMs} history={history} />,
    onError(error: unknown): never {
      setDateMs((before) => before ?? neededMs(error));
      throw error;
    },
  };
}

/** Runs an edit or a deletion. If that needs more than `old`, a dialog offers those dates, and `hide`. */
export async function withDates(
  chat: string,
  old: Dates | undefined,
  run: (old: Dates | undefined) => Promise<void>,
  hide?: () => Promise<void>,
): Promise<void> {
  await requireKnownTitle(chat);
  try {
    await run(old);
  } catch (error) {
    const dateMs = neededMs(error);
    if (dateMs === undefined) throw error;
    const wider = spanning(monthOf(dateMs), old ?? monthOf(dateMs));
    const label = monthsOf(wider);
    const isShort = wider.toMs - wider.fromMs <= ASKED_MS_MAX;
    const Question = ({ close }: { close: () => void }) => (
      <Dialog title="This needs older keys" onClose={close}>
        <p>
          To destroy this content, the server asks to read {label} of this chat.
          {!isShort && " Only the command line opens so much at once."}
          {hide &&
            " If you only hide the message, its key stays until a member finishes the deletion."}
        </p>
        <div class="buttons">
          {hide && <ActionButton action={() => hide().then(close)}>Only hide</ActionButton>}
          {useShown(label) && isShort && (
            <ActionButton
              class="danger"
              action={() => withDates(chat, wider, run, hide).then(close)}
            >
              Open {label}
            </ActionButton>
          )}
        </div>
      </Dialog>
    );
    openDialog((close) => <Question close={close} />);
  }
}
