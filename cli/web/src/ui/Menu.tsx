import { useLayoutEffect, useRef } from "preact/hooks";
import { openDialog } from "./Dialog.tsx";
import { Icon, type IconName } from "./Icon.tsx";

export interface MenuItem {
  label: string;
  icon: IconName;
  danger?: boolean;
  run: () => void;
}

/** Opens a menu beside an element. Items that are `false` are left out. */
export function openMenu(anchor: Element, label: string, items: (MenuItem | false)[]): void {
  const near = anchor.getBoundingClientRect();
  openDialog((close) => (
    <Menu near={near} label={label} items={items.filter((item) => !!item)} close={close} />
  ));
}

function Menu({
  near,
  label,
  items,
  close,
}: {
  near: DOMRect;
  label: string;
  items: MenuItem[];
  close: () => void;
}) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const menu = ref.current!;
    menu.showModal();
    const fitsBelow = near.bottom + menu.offsetHeight + 12 < innerHeight;
    menu.style.top = `${Math.max(8, fitsBelow ? near.bottom + 4 : near.top - menu.offsetHeight - 4)}px`;
    menu.style.left = `${Math.max(8, Math.min(near.left, innerWidth - menu.offsetWidth - 8))}px`;
    return () => menu.close();
  }, []);

  function onKeyDown(event: KeyboardEvent) {
    const buttons = [...ref.current!.querySelectorAll("button")];
    const at = buttons.indexOf(event.target as HTMLButtonElement);
    const to = { ArrowDown: (at + 1) % buttons.length, ArrowUp: at - 1, Home: 0, End: -1 }[
      event.key
    ];
    if (to !== undefined) buttons.at(to)?.focus();
    else if (event.key === "Tab") close();
    else return;
    event.preventDefault();
  }

  function choose(item: MenuItem) {
    // Closing first returns the focus, so that the item can move it elsewhere.
    ref.current!.close();
    close();
    item.run();
  }

  return (
    <dialog
      ref={ref}
      class="menu"
      aria-label={label}
      onClose={close}
      onKeyDown={onKeyDown}
      onClick={(event) => event.target === ref.current && close()}
    >
      <div role="menu" aria-label={label}>
        {items.map((item) => (
          <button role="menuitem" class={item.danger ? "danger" : ""} onClick={() => choose(item)}>
            <Icon name={item.icon} />
            {item.label}
          </button>
        ))}
      </div>
    </dialog>
  );
}
