/** The entries of the keys that are on the screen, read together. */

import { SvelteMap } from "svelte/reactivity";
import { readAll, type Entry } from "./store";

export class Previews {
  /** null if the key does not exist. */
  readonly #known = new SvelteMap<string, Entry | null>();
  readonly #wanted = new Set<string>();

  /** Returns the cached entry, or undefined while it loads. */
  of(key: string): Entry | null | undefined {
    const found = this.#known.get(key);
    if (found === undefined && !this.#wanted.has(key)) {
      if (!this.#wanted.size) setTimeout(() => this.#read());
      this.#wanted.add(key);
    }
    return found;
  }

  async #read(): Promise<void> {
    const keys = [...this.#wanted];
    // If the request fails, only the names are shown.
    const found = await readAll(keys).catch(() => new Map<string, Entry>());
    for (const key of keys) {
      this.#wanted.delete(key);
      this.#known.set(key, found.get(key) ?? null);
    }
    if (this.#wanted.size) void this.#read();
  }

  /** Reloads the entry if it is cached. */
  async refresh(key: string): Promise<void> {
    if (!this.#known.has(key)) return;
    const found = await readAll([key]).catch(() => null);
    if (found) this.#known.set(key, found.get(key) ?? null);
  }
}
