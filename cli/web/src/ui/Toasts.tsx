import { signal } from "@preact/signals";
import { useLayoutEffect, useRef } from "preact/hooks";

const shown = signal("");
const spoken = signal<{ key: number; text: string }[]>([]);
let timer: ReturnType<typeof setTimeout> | undefined;
let nextKey = 0;

/** Tells a screen reader. The text then leaves the document, because its message may be deleted. */
export function announce(text: string): void {
  const key = nextKey++;
  spoken.value = [...spoken.value.slice(-4), { key, text }];
  setTimeout(() => (spoken.value = spoken.value.filter((entry) => entry.key !== key)), 1_000);
}

/** Shows a short text for some seconds. */
export function toast(text: string): void {
  shown.value = text;
  announce(text);
  clearTimeout(timer);
  timer = setTimeout(() => (shown.value = ""), 2_000 + 50 * text.length);
}

export function Toasts() {
  const ref = useRef<HTMLDivElement>(null);
  // A popover is drawn above open dialogs.
  useLayoutEffect(() => void ref.current!.togglePopover(!!shown.value), [shown.value]);
  return (
    <>
      <div ref={ref} class="toast" popover="manual" aria-hidden="true">
        {shown.value}
      </div>
      <div class="hidden-visually" aria-live="polite">
        {spoken.value.map(({ key, text }) => (
          <p key={key}>{text}</p>
        ))}
      </div>
    </>
  );
}
