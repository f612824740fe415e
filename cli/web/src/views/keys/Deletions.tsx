import type { Deletion } from "@quorate/sdk";
import { useState } from "preact/hooks";
import { saveBlob } from "../../lib/files.ts";
import { dateTime, list, time } from "../../lib/format.ts";
import { deletions, updateDeletion } from "../../state/deletions.ts";
import { chats } from "../../state/inbox.ts";
import { type SavedDeletion, savedDeletions } from "../../state/saved-deletions.ts";
import { me } from "../../state/session.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { ActionButton } from "../../ui/forms.tsx";
import { Problem, TechnicalDetail, useLoad } from "../../ui/hooks.tsx";
import { Icon, IconButton } from "../../ui/Icon.tsx";
import { CountryCode, CustodianRow, Status } from "./KeyHolders.tsx";

const proven = ({ level }: Deletion) => level === "unreadable" || level === "purged";
const signed = ({ custodians }: Deletion) =>
  custodians.filter(({ state }) => state !== "waiting").length;

const DONE = { messages: "Message deleted", clear: "Chat cleared", chat: "Chat deleted" };

/** Returns a heading, and what it means. */
function describe(deletion: Deletion): [string, string] {
  const { level, adminsUntilMs, pendingUntilMs, keptByOthers, clearedBeforeMs } = deletion;
  if (clearedBeforeMs !== undefined) {
    return [
      "Unreadable, and proven",
      `So many custodians have destroyed their parts that no key of this chat's messages and files from before ${dateTime(clearedBeforeMs)} can be opened. This device has checked each signature.`,
    ];
  }
  if (proven(deletion)) {
    return [
      "Unreadable, and proven",
      "So many custodians have destroyed their part of the old key that the others cannot open it. Old disks and backups of the server are useless for what you deleted. This device has checked each signature.",
    ];
  }
  if (level === "cancelled") {
    return [
      "Cancelled, says the server",
      "This device cannot check that this deletion was cancelled, or that its keys still exist.",
    ];
  }
  if (level === "pending") {
    return [
      "Hidden, and pending",
      `Until ${dateTime(pendingUntilMs ?? NaN)}, an admin or either person of a dialogue can cancel this. Then the keys are destroyed.`,
    ];
  }
  if (adminsUntilMs && adminsUntilMs > Date.now()) {
    return [
      "Hidden from members",
      `The group's admins can read the text until ${dateTime(adminsUntilMs)}. Then its last key is destroyed.`,
    ];
  }
  if (keptByOthers)
    return ["Hidden from you", "Other members may still read it. If so, its key stays."];
  return [
    "Hidden from everyone",
    "Nobody is shown it any more. Next, the custodians destroy its key, which usually takes under a minute.",
  ];
}

export const openProof = (id: string) =>
  openDialog((close) => <ProofDialog id={id} close={close} />);

/** Deletions from before the page was loaded. They get no bar. */
const reopened = new Set<string>();

/** Follows the chat's latest deletion above the composer, without being in the way. */
export function DeletionBar({ chat }: { chat: string }) {
  const deletion = deletions.value.findLast((one) => one.chat === chat && !reopened.has(one.id));
  const [dismissed, dismiss] = useState(deletion?.id);
  if (!deletion || deletion.id === dismissed || deletion.level === "cancelled") return null;
  return (
    <div class="banner deletion">
      <p class="grow" role="status">
        <b>{DONE[deletion.scope]}</b>
        <small>
          {deletion.adminsUntilMs || deletion.pendingUntilMs ? (
            describe(deletion)[1]
          ) : (
            <>
              {signed(deletion)} of {deletion.custodians.length} custodians have destroyed their
              part of its key
            </>
          )}
        </small>
      </p>
      <span class="signers">
        {deletion.custodians.map((one) => (
          <span key={one.name} class={one.state === "waiting" ? "" : "signed"}>
            <CountryCode of={one} />
          </span>
        ))}
      </span>
      <button class="button quiet" onClick={() => openProof(deletion.id)}>
        Show proof
      </button>
      <IconButton icon="close" label="Hide this deletion" onClick={() => dismiss(deletion.id)} />
    </div>
  );
}

async function openSaved({ id, statement }: SavedDeletion): Promise<void> {
  if (!deletions.peek().some((one) => one.id === id)) {
    reopened.add(id);
    updateDeletion(await me().deletion(statement));
  }
  openProof(id);
}

/** Lists this device's deletions in a chat. Without `chat`, in all that the inbox no longer has. */
export function RecentDeletions({ chat }: { chat?: string }) {
  const recent = savedDeletions()
    .filter((one) => (chat ? one.chat === chat : !chats.value?.has(one.chat)))
    .reverse();
  if (!recent.length) return null;
  return (
    <section>
      <h3>{chat ? "Your recent deletions" : "Your deletions in former chats"}</h3>
      <ul class="rows">
        {recent.map((saved) => {
          const checked = deletions.value.find(({ id }) => id === saved.id);
          return (
            <li key={saved.id}>
              <div class="grow">
                <b>{checked ? describe(checked)[0] : "Not checked yet"}</b>
                <small>
                  Deletion {saved.id.slice(0, 8)} of {dateTime(saved.atMs)}
                </small>
              </div>
              <ActionButton class="quiet" action={() => openSaved(saved)}>
                Show proof
              </ActionButton>
            </li>
          );
        })}
      </ul>
    </section>
  );
}

function ProofDialog({ id, close }: { id: string; close: () => void }) {
  const deletion = deletions.value.find((one) => one.id === id)!;
  const complete = proven(deletion) && signed(deletion) === deletion.custodians.length;
  const { error } = useLoad(
    (signal) => deletion.refresh({ signal }).then(updateDeletion),
    [id],
    complete ? 60_000 : 2_000,
  );
  const [heading, meaning] = describe(deletion);
  const { proof } = deletion;
  return (
    <Dialog title="Deletion proof" onClose={close}>
      <div class="row" role="status">
        <span class={proven(deletion) ? "seal good" : "seal"}>
          <Icon name={proven(deletion) ? "check" : "clock"} />
        </span>
        <h3>{heading}</h3>
      </div>
      <p>{meaning}</p>
      {!proven(deletion) && deletion.waitsFor.length > 0 && (
        <TechnicalDetail text={`The server waits for ${list([...deletion.waitsFor])}.`} />
      )}
      <ul class="rows" aria-label="Signatures" aria-live="polite">
        {deletion.custodians.map((custodian) => (
          <CustodianRow key={custodian.name} custodian={custodian}>
            {custodian.state === "waiting" ? (
              <span class="status waiting">Waiting</span>
            ) : (
              <div class="signature">
                <Status good>Signed at {time(custodian.signedMs ?? NaN)}</Status>
                <small>
                  <code title={custodian.signature}>{custodian.signature?.slice(0, 16)}…</code>
                </small>
              </div>
            )}
          </CustodianRow>
        ))}
      </ul>
      <Problem error={error} />
      <small>
        The signatures show that a key was destroyed. That no other key opens the content, and that
        former custodians have no parts left, is the server's word. No proof covers copies that
        people made before.
      </small>
      {proof && (
        <button class="button" onClick={() => saveBlob(`deletion-${id.slice(0, 8)}.json`, proof)}>
          <Icon name="download" /> Download proof
        </button>
      )}
    </Dialog>
  );
}
