import { useState } from "preact/hooks";
import { blockChanges, setBlocked } from "../../state/blocks.ts";
import { nameOf } from "../../state/people.ts";
import { me } from "../../state/session.ts";
import { Avatar } from "../../ui/Avatar.tsx";
import { ActionButton } from "../../ui/forms.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { toast } from "../../ui/Toasts.tsx";
import { Handle } from "../chat/Names.tsx";

/** Each row looks up a name. */
const ROWS_PER_PAGE = 20;

export const unblock = (account: string): Promise<void> =>
  setBlocked(account, false).then(() => toast("Unblocked"));

/** No change reports a block from another device, so each view asks when it opens. */
export function useIsBlocked(account: string | undefined): boolean {
  const load = async () => !!account && (await me().blocked()).includes(account);
  return useLoad(load, [account, blockChanges.value]).value ?? false;
}

export function BlockedBar({ account }: { account: string }) {
  return (
    <div class="banner">
      <p class="grow">
        You have blocked this person. They cannot write to you, or delete your messages here.
      </p>
      <ActionButton action={() => unblock(account)}>Unblock</ActionButton>
    </div>
  );
}

export function Blocked() {
  const [shown, setShown] = useState(ROWS_PER_PAGE);
  const { value: blocked, error } = useLoad(() => me().blocked(), [blockChanges.value]);
  return (
    <section>
      <h3>Blocked people</h3>
      <Problem error={error ?? blocked?.missingHomes[0]?.error} />
      {blocked?.length === 0 && <small>Nobody. To block somebody, open Chat details.</small>}
      <ul class="rows" aria-label="Blocked people">
        {blocked?.slice(0, shown).map((account) => (
          <li key={account}>
            <Avatar id={account} name={nameOf(account)} size="small" />
            <div class="grow">
              <b>
                <bdi>{nameOf(account)}</bdi>
              </b>
              <small>
                <Handle account={account} />
              </small>
            </div>
            <ActionButton
              class="quiet"
              label={`Unblock ${nameOf(account)}`}
              action={() => unblock(account)}
            >
              Unblock
            </ActionButton>
          </li>
        ))}
      </ul>
      {blocked && blocked.length > shown && (
        <button class="button" onClick={() => setShown(shown + ROWS_PER_PAGE)}>
          Show more
        </button>
      )}
    </section>
  );
}
