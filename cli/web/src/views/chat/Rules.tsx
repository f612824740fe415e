// Says beforehand what happens to what the user writes, and lets an admin change that.

import type { ChatState } from "@quorate/sdk";
import { useState } from "preact/hooks";
import { assured, count } from "../../lib/format.ts";
import { chats, loadChats } from "../../state/inbox.ts";
import { me } from "../../state/session.ts";
import { Form } from "../../ui/forms.tsx";
import { Problem, useAction } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";
import { toast } from "../../ui/Toasts.tsx";

const UNITS_S = { day: 86_400, hour: 3_600, minute: 60, second: 1 };
const TIMERS_S = [10, 60, 3_600, 86_400, 7 * 86_400, 30 * 86_400, 365 * 86_400];

/** The app gives nobody the history. */
export const NEW_MEMBERS = "New members can read only messages that are sent after they join.";
const KEEPS_REMOVED = "Admins can read deleted and edited texts for 48 hours.";
const PUBLIC = "This chat is public: anybody can join it and read it, earlier messages, too.";

/** Says who can read a chat besides its present members. */
export const readersText = (chat: ChatState): string => (chat.public ? PUBLIC : NEW_MEMBERS);

function span(seconds: number): string {
  const [unit, size] = Object.entries(UNITS_S).find(([, size]) => seconds % size === 0)!;
  return count(seconds / size, unit);
}

export const timerText = (seconds: number): string => `deleted after ${span(seconds)}`;

/** Always in the page, so that a screen reader announces a new rule. */
export function RulesBar({ chat }: { chat: ChatState }) {
  const { timerS } = chat;
  return (
    <div aria-live="polite">
      {chat.public && (
        <p class="rule-bar">
          <Icon name="warning" /> {PUBLIC}
        </p>
      )}
      {chat.keepsRemoved && (
        <p class="rule-bar">
          <Icon name="warning" /> {KEEPS_REMOVED}
        </p>
      )}
      {timerS !== undefined && (
        <p class="rule-bar">
          <Icon name="clock" /> New messages are {timerText(timerS)}.
        </p>
      )}
    </div>
  );
}

export function TimerSection({ chat, maySet }: { chat: ChatState; maySet: boolean }) {
  const { id, timerS } = chat;
  const choices = [...new Set([...TIMERS_S, timerS || 10])].sort((a, b) => a - b);
  async function set(field: (name: string) => string) {
    const seconds = Number(field("timer")) || undefined;
    const outcome = await me().chat(id).setTimer(seconds);
    toast(assured(seconds ? "Set the timer" : "Ended the timer", outcome));
  }
  return (
    <section>
      <h3>Timer</h3>
      {maySet ? (
        <>
          <Form inline submit="Set timer" action={set}>
            <label class="field">
              Delete new messages
              <select name="timer">
                <option value="" selected={!timerS}>
                  Never
                </option>
                {choices.map((seconds) => (
                  <option value={seconds} selected={seconds === timerS}>
                    After {span(seconds)}
                  </option>
                ))}
              </select>
            </label>
          </Form>
          <small>It applies to everybody's messages and files. Earlier ones do not change.</small>
        </>
      ) : (
        <p>
          {timerS ? `New messages are ${timerText(timerS)}.` : "New messages have no timer."} Admins
          can change that.
        </p>
      )}
    </section>
  );
}

/** Shows whether a group or channel has the admin list. */
export function RemovedSection({ chat, maySet }: { chat: ChatState; maySet: boolean }) {
  const { busy, error, run } = useAction();
  const [chosen, setChosen] = useState(false);
  async function set(isOn: boolean) {
    setChosen(isOn);
    await me().chat(chat.id).setKeepsRemoved(isOn);
    await loadChats(chat.home);
  }
  return (
    <section>
      <h3>Deleted texts</h3>
      {maySet ? (
        <label class="row">
          <input
            type="checkbox"
            role="switch"
            checked={busy ? chosen : chat.keepsRemoved}
            onClick={(event) => busy && event.preventDefault()}
            onChange={({ currentTarget: { checked } }) => run(() => set(checked))}
          />
          <span>
            Let admins read deleted and edited texts for 48 hours
            <small>All members see a notice while this is on.</small>
          </span>
        </label>
      ) : (
        <p>
          {chat.keepsRemoved ? KEEPS_REMOVED : "Admins cannot read deleted and edited texts."} They
          can change that.
        </p>
      )}
      <Problem error={error} />
    </section>
  );
}

/** Tells of the admin list, if the chat has turned it on. An admin's deletion skips it. */
export function AdminsCanRead(props: { chat: string; what: string; unlessAdmin?: boolean }) {
  const { keepsRemoved, role } = chats.value?.get(props.chat) ?? {};
  if (!keepsRemoved || (props.unlessAdmin && role !== "member")) return null;
  return <>Admins can still read {props.what} for up to 48 hours.</>;
}
