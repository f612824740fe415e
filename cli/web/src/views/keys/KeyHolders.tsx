import type { Custodian, KeyHolders, QuorateError } from "@quorate/sdk";
import type { ComponentChildren } from "preact";
import { count, country, list } from "../../lib/format.ts";
import { me } from "../../state/session.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { Icon } from "../../ui/Icon.tsx";

const useKeyHolders = (chat: string | undefined, everyMs: number) =>
  useLoad(() => (chat ? me().chat(chat) : me()).keyHolders(), [chat], everyMs);

const countries = (custodians: readonly Custodian[]) => [
  ...new Set(custodians.map((one) => country(one.jurisdiction))),
];

export function CountryCode({ of }: { of: Custodian }) {
  return <span class="country" aria-hidden="true" data-code={of.jurisdiction.slice(0, 2)} />;
}

export function CustodianRow({
  custodian,
  children,
}: {
  custodian: Custodian;
  children?: ComponentChildren;
}) {
  return (
    <li>
      <CountryCode of={custodian} />
      <div class="grow">
        <b>{country(custodian.jurisdiction)}</b>
        <small>{custodian.legalEntity}</small>
      </div>
      {children}
    </li>
  );
}

export function Status({ good, children }: { good: boolean; children: ComponentChildren }) {
  return (
    <span class={good ? "status good" : "status bad"}>
      <Icon name={good ? "check" : "warning"} /> {children}
    </span>
  );
}

export function KeyHoldersButton({ chat }: { chat?: string }) {
  const holders = useKeyHolders(chat, 30_000).value;
  const n = holders && countries(holders.custodians).length;
  return (
    <button
      class={holders?.available === false ? "keys bad" : "keys"}
      title={holders && list(countries(holders.custodians))}
      aria-label="Who holds the keys"
      onClick={() => openDialog((close) => <KeyHoldersDialog chat={chat} close={close} />)}
    >
      <Icon name="key" />
      <span
        class="keys-text"
        data-text={n ? `Keys in ${n} ${n === 1 ? "country" : "countries"}` : "Keys"}
      />
    </button>
  );
}

function KeyHoldersDialog({ chat, close }: { chat: string | undefined; close: () => void }) {
  const { value: holders, error } = useKeyHolders(chat, 3_000);
  return (
    <Dialog title="Who holds the keys" onClose={close}>
      <Problem error={error} />
      {holders && (
        <>
          <p>
            The keys of {chat ? "this chat" : "your chats"} are split among{" "}
            {count(holders.custodians.length, "custodian")}.{" "}
            <b>At least {holders.needed} must agree</b> to open it, and each one records that in a
            log that others can check.
          </p>
          <ul class="rows" aria-label="Custodians">
            {holders.custodians.map((custodian) => (
              <CustodianRow key={custodian.name} custodian={custodian}>
                <Status good={custodian.available}>
                  {custodian.available
                    ? "Answers"
                    : custodian.state === "frozen"
                      ? "Frozen"
                      : "Not available"}
                </Status>
              </CustodianRow>
            ))}
          </ul>
          <small>The exact rule: {holders.policy}</small>
          <section>
            <h3>Who stores the messages</h3>
            <ul class="rows">
              <CustodianRow custodian={holders.home} />
            </ul>
            <p class="muted">
              This server stores them encrypted. While a member reads or writes, it borrows the key
              for up to 10 minutes and can see the messages. So this is not end-to-end encryption.
            </p>
          </section>
        </>
      )}
    </Dialog>
  );
}

/** Says of each custodian what it did when the key was requested. */
function Answers({ holders, error }: { holders: KeyHolders; error: QuorateError }) {
  const { answered = [], refused = [], lied = [], frozen = [] } = error.quorum ?? {};
  const state = ({
    name,
    state,
    available,
  }: KeyHolders["custodians"][number]): [boolean, string] => {
    if (state === "frozen" || frozen.includes(name)) return [false, "Frozen"];
    if (refused.some((one) => one.name === name)) return [false, "Refuses"];
    if (lied.includes(name)) return [false, "Sent a wrong part"];
    const silent = error.quorum?.unreachable.includes(name) || !available;
    return answered.includes(name) || !silent ? [true, "Answers"] : [false, "No answer"];
  };
  const states = holders.custodians.map(state);
  return (
    <>
      <p>
        Each key is split among {count(states.length, "custodian")}, and at least {holders.needed}{" "}
        must give their part. Too few do at the moment.
        {states.some(([, text]) => text === "Frozen") &&
          " A custodian freezes its parts on purpose, for example when it suspects an attack."}
      </p>
      <ul class="rows" aria-label="Custodians">
        {holders.custodians.map((custodian, index) => (
          <CustodianRow key={custodian.name} custodian={custodian}>
            <Status good={states[index]![0]}>{states[index]![1]}</Status>
          </CustodianRow>
        ))}
      </ul>
    </>
  );
}

/** Explains why a chat, or the inbox, cannot be opened without more custodians. */
export function Locked({ chat, error }: { chat: string | undefined; error: QuorateError }) {
  const holders = useKeyHolders(chat, 3_000).value;
  return (
    <div class="locked" role="region" aria-label="Why the chat is closed" tabIndex={0}>
      <div class="card">
        <span class="seal bad">
          <Icon name="lock" />
        </span>
        <div role="alert">
          <h2>{chat ? "This chat" : "Your chats"} cannot be opened right now</h2>
        </div>
        {holders && <Answers holders={holders} error={error} />}
        <p class="muted">
          Your messages are still stored. The chat opens by itself as soon as enough custodians
          answer.
        </p>
      </div>
    </div>
  );
}
