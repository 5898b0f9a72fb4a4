import { SvelteSet } from "svelte/reactivity";

/** How long a changed item is highlighted. */
export const MARK_MS = 1600;

/** Marks things for a moment when their `ModifyIndex` grows. */
export class Marks {
  #seen: Map<string, number> | null = null;
  #marked = new SvelteSet<string>();

  has(id: string): boolean {
    return this.#marked.has(id);
  }

  /** Compares the indexes with those of the previous call. The first call marks nothing. */
  look(now: Map<string, number>): void {
    const before = this.#seen;
    this.#seen = now;
    if (!before) return;
    const changed = [...now.keys()].filter((id) => (now.get(id) ?? 0) > (before.get(id) ?? 0));
    for (const id of changed) this.#marked.add(id);
    setTimeout(() => changed.forEach((id) => this.#marked.delete(id)), MARK_MS);
  }
}
