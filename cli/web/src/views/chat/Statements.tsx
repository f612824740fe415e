// Shows who changed a chat's timer and members, as lines between its messages.

import type { ChatState, ChatStatement, HistoryPage } from "@quorate/sdk";
import type { ComponentChildren } from "preact";
import { useEffect, useMemo } from "preact/hooks";
import { count, dateTime, sameDay, time } from "../../lib/format.ts";
import { endOf, startOf } from "../../state/history.ts";
import { nameOf } from "../../state/people.ts";
import { me } from "../../state/session.ts";
import { Statements } from "../../state/statements.ts";
import { Icon } from "../../ui/Icon.tsx";
import { Handle } from "./Names.tsx";
import { timerText } from "./Rules.tsx";

const NAMES_MAX = 3;

/**
 * Returns the lines of a page, by the id of the row that they precede. The last ones have `Infinity`.
 *
 * Only the home's list of statements makes a line, never a message's content.
 */
export function useStatementLines(chat: ChatState, page: HistoryPage | undefined) {
  const statements = useMemo(() => new Statements(me().chat(chat.id)), []);
  const mayList = chat.role !== "subscriber" && chat.takedown === undefined && !chat.needsUpdate;
  const [from, to] = page ? [startOf(page) - 1, endOf(page) ?? Infinity] : [];
  useEffect(() => () => statements.close(), []);
  // The page also goes after a restore, which can give statements other places.
  useEffect(() => statements.expire(), [chat.chainTip, !page]);
  useEffect(() => {
    if (mayList && from !== undefined) statements.want(from, to!);
  }, [mayList, from, to, chat.chainTip]);

  const lines = new Map<number, ComponentChildren[]>();
  if (!page || !mayList) return lines;
  const shown = statements.loaded.value.filter(({ after }) => from! <= after && after <= to!);
  const ids = shown.length ? [...page.messages, ...page.closed].map(({ id }) => id) : [];
  ids.sort((a, b) => a - b);
  function add(after: number, line: ComponentChildren) {
    const id = ids.find((id) => id > after) ?? Infinity;
    lines.set(id, [...(lines.get(id) ?? []), line]);
  }
  if (statements.isCut.value && shown[0]) {
    add(
      shown[0].after,
      <p key="cut" class="statement">
        <button class="link" onClick={() => statements.readMore()}>
          Show earlier changes
        </button>
      </p>,
    );
  }
  for (const run of runsOf(shown))
    add(run[0]!.after, <Line key={`statement ${run[0]!.number}`} run={run} />);
  if (statements.hasFailed.value) {
    add(
      Infinity,
      <p key="failed" class="statement">
        Changes of the timer and the members cannot be shown right now.
      </p>,
    );
  }
  return lines;
}

/** Puts joins, or departures, that follow each other into one run. Any other statement is alone. */
function runsOf(statements: ChatStatement[]): ChatStatement[][] {
  const runs: ChatStatement[][] = [];
  for (const each of statements) {
    const last = runs.at(-1)?.[0];
    const isAlike =
      last?.change === each.change && last.after === each.after && last.history === each.history;
    if (isAlike && /^(join|leave)$/.test(each.change)) runs.at(-1)!.push(each);
    else runs.push([each]);
  }
  return runs;
}

/** A line. It is drawn again only if its statements have changed. */
const Line = ({ run }: { run: ChatStatement[] }) =>
  useMemo(() => {
    const first = run[0]!;
    const { atMs } = run.at(-1)!;
    return (
      <p class={`statement ${first.change === "timer" ? "timer" : ""}`} role="note">
        <Icon name={first.change === "timer" ? "clock" : "info"} />{" "}
        <Names accounts={[...new Set(run.map(({ by }) => by))]} you="You" /> {deed(first)}{" "}
        <small>{sameDay(atMs, Date.now()) ? time(atMs) : dateTime(atMs)}</small>
      </p>
    );
  }, [run[0], run.length]);

/** Says what the signer did. */
function deed({ change, accounts, history, timerS }: ChatStatement): ComponentChildren {
  const them = <Names accounts={accounts} you="you" />;
  const reach = history ? "the earlier messages" : "the messages from here on";
  const right = `${accounts.includes(me().account) ? "You" : "They"} can read ${reach}.`;
  switch (change) {
    case "timer":
      return timerS ? `set a timer: new messages are ${timerText(timerS)}.` : "ended the timer.";
    case "add":
      return ["added ", them, `. ${right}`];
    case "add_admin":
      return ["added ", them, ` as an admin. ${right}`];
    case "add_bot":
      return ["added the bot ", them, ", which cannot read this chat."];
    case "join":
      return `joined, and can read ${reach}.`;
    case "remove":
      return ["removed ", them, "."];
    case "leave":
      return "left.";
    case "promote":
      return ["made ", them, " an admin."];
    case "demote":
      return ["made ", them, " an ordinary member."];
    case "public":
      return "made this chat public: anybody can join, and read earlier messages, too.";
    case "private":
      return "made this chat private.";
    case "subscribers":
      return "let anybody read this chat without joining, earlier messages, too.";
    default:
      return "changed this chat.";
  }
}

/** Names are bold and have their handle, so that none can pass for the words of a line. */
function Names({ accounts, you }: { accounts: string[]; you: string }) {
  const named = accounts.slice(0, NAMES_MAX).map((account) =>
    account === me().account ? (
      you
    ) : (
      <>
        <b>
          <bdi>{nameOf(account)}</bdi>
        </b>
        <Handle account={account} />
      </>
    ),
  );
  const all = [...named];
  if (accounts.length > NAMES_MAX) all.push(count(accounts.length - NAMES_MAX, "other"));
  return <>{all.map((name, at) => [at === 0 ? "" : at < all.length - 1 ? ", " : " and ", name])}</>;
}
