/** Texts that were not saved yet. They survive a reload of the page. */

import { identity } from "../../lib/access/identity.svelte";
import { router } from "../../lib/router.svelte";

export interface Draft {
  text: string;
  flags: string;
  /** The `ModifyIndex` of what was edited, 0 for a new key. */
  base: number;
  time: number;
}

const prefix = (): string => `registry.draft.${router.place.datacenter}/`;

/** The draft of one key. It stays with that key, whatever page is open when it is kept. */
export class DraftPlace {
  readonly #name: string;
  readonly #store = identity().store(sessionStorage);

  constructor(key: string) {
    this.#name = prefix() + key;
  }

  read(): Draft | null {
    const text = this.#store.get(this.#name);
    return text === undefined ? null : (JSON.parse(text) as Draft);
  }

  /** Returns whether the browser had room for it. */
  keep(draft: Draft): boolean {
    try {
      this.#store.set(this.#name, JSON.stringify(draft));
      return true;
    } catch {
      return false;
    }
  }

  drop(): void {
    this.#store.delete(this.#name);
  }
}

export function draftsBelow(folder: string): string[] {
  const start = prefix() + folder;
  const names = [...identity().store(sessionStorage).keys()].filter((name) => name.startsWith(start));
  return names.map((name) => name.slice(prefix().length)).sort();
}
