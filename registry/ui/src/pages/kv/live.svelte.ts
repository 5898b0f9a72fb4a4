/** Notifies components of changed keys. */

import { followWithTimeline } from "../timeline/feed.svelte";

/** `key` is null if any may have changed. `isOwn`: this page has written it. */
export type Listener = (key: string | null, isThere: boolean, isOwn: boolean) => void;

const listeners = new Set<Listener>();

/** Called once, by the page. */
export function followKeys(): void {
  const { keys } = followWithTimeline(
    { keys: "names:" },
    {
      index: "now",
      onConnect: () => notify(null, true),
      onReset: () => notify(null, true),
      onChange: (_, key, value) => {
        keys.items.delete(key); // each component keeps its own data
        notify(key, value !== null);
      },
    },
  );
}

/** Subscribes to changes while the calling component is mounted. */
export function onChange(listener: Listener): void {
  $effect(() => {
    listeners.add(listener);
    return () => listeners.delete(listener);
  });
}

function notify(key: string | null, isThere: boolean, isOwn = false): void {
  for (const each of listeners) each(key, isThere, isOwn);
}

/** Announces this page's own write or deletion, without waiting for the stream. */
export const written = (key: string | null, isThere = true): void => notify(key, isThere, true);
