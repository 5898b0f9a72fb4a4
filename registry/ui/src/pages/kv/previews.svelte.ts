/** The entries of the keys that are on the screen, read together. */

import { SvelteMap } from "svelte/reactivity";
import { bytes } from "../../lib/shown";
import { bytesOf, textOf } from "../../lib/value";
import { readAll, type Entry } from "./store";
import { t } from "./words";

const SHOWN_CHARACTERS = 160;

/** The beginning of a value, or what stands for it. */
export function previewOf(base64: string | null): string {
  if (!base64) return t("empty");
  const value = bytesOf(base64);
  return textOf(value)?.slice(0, SHOWN_CHARACTERS) ?? t("binary", { size: bytes(value.length) });
}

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

  /** Reloads the entry if it is cached; with null, all entries. */
  async refresh(key: string | null): Promise<void> {
    const keys = key === null ? [...this.#known.keys()] : this.#known.has(key) ? [key] : [];
    const found = await readAll(keys).catch(() => null);
    if (found) for (const each of keys) this.#known.set(each, found.get(each) ?? null);
  }
}
