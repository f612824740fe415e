import type { HomeInfo } from "@quorate/sdk";
import { homeNamed, regionOf } from "../../lib/regions.ts";
import { outages } from "../../state/changes.ts";
import { Form } from "../../ui/forms.tsx";
import { StepHeading } from "../../ui/hooks.tsx";
import { CountryCode, CustodianRow, Status } from "../keys/KeyHolders.tsx";

export function ChooseRegion(props: {
  homes: readonly HomeInfo[];
  choose: (home: string) => void;
}) {
  return (
    <>
      <StepHeading>Choose your region</StepHeading>
      <p class="muted">
        The chats that you start, your drafts and your contacts are stored there. You can chat with
        people of every region. You cannot change your region later.
      </p>
      <Form submit="Continue" action={async (field) => props.choose(field("home"))}>
        <fieldset class="choices regions">
          <legend class="hidden-visually">Region</legend>
          {props.homes.map((home, index) => (
            <label key={home.name}>
              <input type="radio" name="home" value={home.name} defaultChecked={index === 0} />
              <CountryCode of={home} />
              <span class="grow">
                <b>{regionOf(home.name)}</b>
                <small>{home.legalEntity}</small>
              </span>
            </label>
          ))}
        </fieldset>
      </Form>
    </>
  );
}

/** Shows a home with its country and company. `text` says what is stored there. */
export function Region({ home, text }: { home: string; text: string }) {
  const info = homeNamed(home);
  if (!info) return null;
  return (
    <section>
      <h3>Region</h3>
      <ul class="rows" aria-label="Region">
        <CustodianRow custodian={info}>
          {outages.value.has(home) && <Status good={false}>No answer</Status>}
          <span class="tag">{home}</span>
        </CustodianRow>
      </ul>
      <small>{text}</small>
    </section>
  );
}
