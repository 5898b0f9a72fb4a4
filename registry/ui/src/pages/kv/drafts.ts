/** Unsaved edits of keys. Unlike other drafts, they also survive a reload, but only if access control is off. */

import { identity } from "../../lib/access/identity.svelte";
import { router } from "../../lib/router.svelte";

export interface Draft {
  text: string;
  /** Only if the user has changed them. */
  flags?: string;
  /** The `ModifyIndex` of the edited version, 0 for a new key. */
  base: number;
  time: number;
}

const store = () => identity().store(sessionStorage, identity().drafts);
const prefix = (): string => `registry.draft.${router.place.datacenter}/`;

/** The draft of one key, bound to the datacenter and identity at the time of construction. */
export class KeyDraft {
  readonly #name: string;
  readonly #store = store();

  constructor(key: string) {
    this.#name = prefix() + key;
  }

  read(): Draft | null {
    const text = this.#store.get(this.#name);
    return text === undefined ? null : (JSON.parse(text) as Draft);
  }

  /** Stores the draft. Returns false if the storage is full. */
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
  const names = [...store().keys()].filter((name) => name.startsWith(start));
  return names.map((name) => name.slice(prefix().length)).sort();
}
