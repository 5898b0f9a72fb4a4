/** Moves the focus and the view after a navigation, as a newly loaded page would. */

import { tick } from "svelte";
import type { Attachment } from "svelte/attachments";

let last = "";
let needsFocus = false;

/** Call this when the route changes and when its page has loaded. */
export function arrive(place: string): void {
  if (last && place !== last) needsFocus = true;
  last = place;
  if (needsFocus) void tick().then(focusHeading);
}

/** Keeps an element in view while the page around it loads, until the user does something. */
export const keptInView: Attachment<HTMLElement> = (element) => {
  const sizes = new ResizeObserver(() => element.scrollIntoView({ block: "nearest" }));
  const listening = new AbortController();
  const stop = () => (sizes.disconnect(), listening.abort());
  sizes.observe(document.getElementById("content")!);
  for (const type of ["wheel", "pointerdown", "keydown"]) addEventListener(type, stop, { signal: listening.signal, passive: true });
  return stop;
};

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
