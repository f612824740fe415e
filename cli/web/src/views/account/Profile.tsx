import type { Person } from "@quorate/sdk";
import { reloadPerson } from "../../state/people.ts";
import { me } from "../../state/session.ts";
import { Dialog, openDialog } from "../../ui/Dialog.tsx";
import { Field, Form } from "../../ui/forms.tsx";

export function askForName(now?: Person): void {
  openDialog((close) => (
    <Dialog title="Choose your name" onClose={close}>
      <Form
        submit="Save"
        action={async (field) => {
          await me().setProfile({
            displayName: field("display") || null,
            username: field("username").replace(/^@/, "") || null,
          });
          reloadPerson(me().account);
          close();
        }}
      >
        <Field
          label="Display name"
          name="display"
          defaultValue={now?.displayName}
          maxLength={64}
          autofocus
        />
        <Field
          label="Username"
          name="username"
          defaultValue={now?.username}
          hint="People find you by this exact name. Use letters, digits and _. Both names are optional."
          verbatim
        />
      </Form>
    </Dialog>
  ));
}
