import { render } from "preact";
import { followRoute } from "./state/route.ts";
import { followTheme } from "./state/theme.ts";
import { App } from "./views/App.tsx";

const root = document.getElementById("app")!;
// Headers forbid frames, too. This covers a host that does not send them.
if (window.top !== window) {
  root.textContent = "Quorate does not run inside another page. Open it in a tab of its own.";
} else {
  followTheme();
  followRoute();
  render(<App />, root);
}
