/** The actions of the open page, for the command palette. */

import type { IconName } from "../parts/Icon.svelte";

export interface Action {
  title: string;
  icon: IconName;
  run: () => void;
  /** Why the token may not take it (`access/guard.ts`). */
  denial?: string;
}

export const actions = $state<{ list: Action[] }>({ list: [] });

/** Offers these actions while the calling component is mounted. */
export function offer(list: () => Action[]): void {
  $effect(() => {
    actions.list = list();
    return () => {
      actions.list = [];
    };
  });
}
