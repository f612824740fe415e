import { signal } from "@preact/signals";
import { Fragment, type ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { IconButton } from "./Icon.tsx";

const stack = signal<{ key: number; content: ComponentChildren }[]>([]);
let nextKey = 0;

/** Opens a dialog above the others. `render` gets the function that closes it. */
export function openDialog(render: (close: () => void) => ComponentChildren): void {
  const key = nextKey++;
  const close = () => (stack.value = stack.value.filter((entry) => entry.key !== key));
  stack.value = [...stack.value, { key, content: render(close) }];
}

export function closeDialogs(): void {
  stack.value = [];
}

export function Dialogs() {
  return (
    <>
      {stack.value.map(({ key, content }) => (
        <Fragment key={key}>{content}</Fragment>
      ))}
    </>
  );
}

interface Props {
  title: string;
  onClose: () => void;
  class?: string;
  children: ComponentChildren;
}

/** A modal dialog. The browser keeps the focus inside it, and returns it afterwards. */
export function Dialog({ title, onClose, children, class: extra = "" }: Props) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const dialog = ref.current!;
    dialog.showModal();
    return () => dialog.close();
  }, []);
  return (
    <dialog
      ref={ref}
      class={extra}
      aria-labelledby={id}
      onClose={onClose}
      onMouseDown={(event) => event.target === ref.current && onClose()}
    >
      <div class="dialog-head">
        <h2 id={id}>{title}</h2>
        <IconButton icon="close" label="Close" onClick={onClose} />
      </div>
      <div class="dialog-body">{children}</div>
    </dialog>
  );
}
