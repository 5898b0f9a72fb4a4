/**
 * Typed text stays until it is sent or discarded, or the user signs out. It outlives its form, so
 * nothing that removes the form can lose it: another page or language, scrolling, the end of a token.
 * It may be secret, so it is only in the memory of this tab, and closing the tab asks first.
 *
 *     const draft = new Draft("event", { name: "" });
 *     <input bind:value={draft.fields.name} />
 */

import { untrack } from "svelte";
import { identity } from "./access/identity.svelte";
import { router } from "./router.svelte";

const fullName = (name: string): string => `${router.place.datacenter}/${name}`;

export const hasDraft = (name: string): boolean => identity().drafts.has(fullName(name));

export function askBeforeUnload(event: BeforeUnloadEvent): void {
  if (identity().drafts.size) event.preventDefault();
}

export class Draft<T extends object> {
  readonly fields: T;
  readonly #name: string;
  readonly #initial: string;
  readonly #store = untrack(identity).drafts;

  /** `name` identifies the form and its subject. `initial` must be JSON, and has all fields. */
  constructor(name: string, initial: T) {
    this.#name = untrack(() => fullName(name));
    this.#initial = JSON.stringify(initial);
    this.fields = $state(JSON.parse(untrack(() => this.#store.get(this.#name)) ?? this.#initial) as T);
    $effect(() => {
      const text = JSON.stringify(this.fields);
      untrack(() => (text === this.#initial ? this.#store.delete(this.#name) : this.#store.set(this.#name, text)));
    });
  }

  get isChanged(): boolean {
    return JSON.stringify(this.fields) !== this.#initial;
  }

  /** Call this when the text has been sent, or the user discards it. */
  readonly drop = (): void => {
    Object.assign(this.fields, JSON.parse(this.#initial));
    this.#store.delete(this.#name);
  };
}
