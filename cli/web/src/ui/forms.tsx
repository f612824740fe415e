import type { ComponentChildren, InputHTMLAttributes } from "preact";
import { useId } from "preact/hooks";
import { Dialog, openDialog } from "./Dialog.tsx";
import { Problem, useAction } from "./hooks.tsx";
import { Icon } from "./Icon.tsx";
import { toast } from "./Toasts.tsx";

type FieldProps = { label: string; hint?: string; verbatim?: boolean } & Pick<
  InputHTMLAttributes,
  | "name"
  | "defaultValue"
  | "value"
  | "readOnly"
  | "required"
  | "autofocus"
  | "maxLength"
  | "placeholder"
>;

/** A text field with its label. With `verbatim`, the browser neither corrects the text nor sends it to a spell checker. */
export function Field({ label, hint, verbatim, ...input }: FieldProps) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <input
        id={id}
        dir="auto"
        autocomplete="off"
        aria-describedby={hint && `${id}-hint`}
        {...(verbatim && { spellcheck: false, autocapitalize: "none" as const })}
        {...input}
      />
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

interface FormProps {
  submit: string;
  /** Puts the button beside the only field. */
  inline?: boolean;
  /** `field` returns the trimmed text of the field with this name. An error is shown below the form. */
  action: (field: (name: string) => string, form: HTMLFormElement) => Promise<unknown>;
  children?: ComponentChildren;
}

export function Form({ submit, inline, action, children }: FormProps) {
  const { busy, error, run } = useAction();
  return (
    <form
      class={inline ? "form inline" : "form"}
      onSubmit={(event) => {
        event.preventDefault();
        const form = event.currentTarget;
        const data = new FormData(form);
        void run(() => action((name) => String(data.get(name) ?? "").trim(), form));
      }}
    >
      {children}
      <button class={inline ? "button" : "button primary"} aria-disabled={busy}>
        {submit}
      </button>
      <Problem error={error} />
    </form>
  );
}

interface ActionProps {
  action: () => Promise<unknown>;
  class?: string;
  label?: string;
  children: ComponentChildren;
}

/** A button that is busy while its action runs, and shows its error. */
export function ActionButton({ action, class: extra = "", label, children }: ActionProps) {
  const { busy, error, run } = useAction();
  return (
    <>
      <button
        type="button"
        class={`button ${extra}`}
        aria-label={label}
        aria-disabled={busy}
        onClick={() => run(action)}
      >
        {children}
      </button>
      <Problem error={error} />
    </>
  );
}

export function copy(text: string): void {
  navigator.clipboard.writeText(text).then(
    () => toast("Copied"),
    () => toast("The browser did not allow copying. Select the text, and copy it yourself."),
  );
}

export function CopyButton({ text }: { text: string }) {
  return (
    <button type="button" class="button" onClick={() => copy(text)}>
      <Icon name="copy" /> Copy
    </button>
  );
}

/** Asks before an action that cannot be undone. */
export function confirmAction(
  title: string,
  text: ComponentChildren,
  verb: string,
  action: () => Promise<unknown>,
) {
  openDialog((close) => (
    <Dialog title={title} onClose={close}>
      <p>{text}</p>
      <div class="buttons">
        <ActionButton class="danger" action={() => action().then(close)}>
          {verb}
        </ActionButton>
        <button class="button" onClick={close}>
          Cancel
        </button>
      </div>
    </Dialog>
  ));
}
