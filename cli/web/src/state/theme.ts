import { effect, signal } from "@preact/signals";

export const theme = signal("system");

export function followTheme(): void {
  theme.value = localStorage.getItem("quorate-theme") ?? "system";
  effect(() =>
    localStorage.setItem("quorate-theme", (document.documentElement.dataset.theme = theme.value)),
  );
}
