/** Moves the focus to the heading of a page that was navigated to, as a newly loaded page would. */

import { tick } from "svelte";

let last = "";
let needsFocus = false;

/** Call this when the route changes and when its page has loaded. */
export function arrive(place: string): void {
  if (last && place !== last) needsFocus = true;
  last = place;
  if (needsFocus) void tick().then(focusHeading);
}

function focusHeading(): void {
  const content = document.getElementById("content");
  const heading = content?.querySelector("h1");
  if (!needsFocus || !heading) return; // the page is being loaded
  needsFocus = false;
  // Keep the focus in a list or tree that stays on the screen.
  if (content?.contains(document.activeElement)) return;
  heading.tabIndex = -1;
  heading.focus({ preventScroll: true });
}
