/** Which keys change while the page is open. */

import { follow } from "../../lib/stream.svelte";

/** `key` is null if any may have changed. `isOwn`: this page has written it. */
export type Listener = (key: string | null, isThere: boolean, isOwn: boolean) => void;

const listeners = new Set<Listener>();

/** Called once, by the page. */
export function followKeys(): void {
  const { keys } = follow(
    { keys: "names:" },
    {
      index: "now",
      onConnect: () => tell(null, true),
      onReset: () => tell(null, true),
      onChange: (_, key, value) => {
        keys.items.delete(key); // each part of the page keeps what it shows
        tell(key, value !== null);
      },
    },
  );
}

/** Hears of changes while the component that calls it is there. */
export function onChange(listener: Listener): void {
  $effect(() => {
    listeners.add(listener);
    return () => listeners.delete(listener);
  });
}

function tell(key: string | null, isThere: boolean, isOwn = false): void {
  for (const each of listeners) each(key, isThere, isOwn);
}

/** Says that this page has written a key or deleted it, so that it is seen at once. */
export const written = (key: string | null, isThere = true): void => tell(key, isThere, true);
