import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

const ROW_REM = 4.5;
/** Rows beyond each edge. They let Tab and the arrow keys reach the next row, which then scrolls into view. */
const EXTRA_ROWS = 3;

interface Props<T> {
  label: string;
  items: readonly T[];
  keyOf: (item: T) => string;
  children: (item: T) => ComponentChildren;
}

/** A list of links of equal height. Only the rows near the screen are in the document. */
export function VirtualList<T>({ label, items, keyOf, children }: Props<T>) {
  const ref = useRef<HTMLDivElement>(null);
  const [first, setFirst] = useState(0);
  const [rows, setRows] = useState(0);

  function measure() {
    const rowPx = ROW_REM * parseFloat(getComputedStyle(document.documentElement).fontSize);
    setFirst(Math.max(0, Math.floor(ref.current!.scrollTop / rowPx) - EXTRA_ROWS));
    setRows(Math.ceil(ref.current!.clientHeight / rowPx) + 2 * EXTRA_ROWS);
  }
  useLayoutEffect(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(ref.current!);
    measure();
    return () => observer.disconnect();
  }, []);

  function onKeyDown(event: KeyboardEvent) {
    if (event.altKey || (event.key !== "ArrowDown" && event.key !== "ArrowUp")) return;
    const row = (event.target as Element).closest("li");
    (event.key === "ArrowDown" ? row?.nextElementSibling : row?.previousElementSibling)
      ?.querySelector("a")
      ?.focus();
    event.preventDefault();
  }

  return (
    <div ref={ref} class="virtual" onScroll={measure} onKeyDown={onKeyDown}>
      <ul
        aria-label={label}
        style={{ height: `${items.length * ROW_REM}rem`, paddingTop: `${first * ROW_REM}rem` }}
      >
        {items.slice(first, first + rows).map((item, index) => (
          <li
            key={keyOf(item)}
            style={{ height: `${ROW_REM}rem` }}
            aria-posinset={first + index + 1}
            aria-setsize={items.length}
          >
            {children(item)}
          </li>
        ))}
      </ul>
    </div>
  );
}
