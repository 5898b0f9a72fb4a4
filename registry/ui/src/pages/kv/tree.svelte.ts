/** The tree of keys: each folder is loaded when it is opened, and again when something in it changes. */

import { SvelteMap, SvelteSet } from "svelte/reactivity";
import { isDenied } from "../../lib/api";
import { above, childIn, isFolder, lastPart, parentOf } from "./names";
import { namesIn } from "./store";

export interface Row {
  name: string;
  label: string;
  isFolder: boolean;
  isOpen: boolean;
  /** 1 at the top. */
  level: number;
  /** Where it is among those beside it, from 1. */
  position: number;
  count: number;
}

/** Changes within this time are one reason to load a folder again. */
const MERGED_MS = 250;

export class Tree {
  /** What is in the folders that were loaded. */
  readonly folders = new SvelteMap<string, ReadonlySet<string>>();
  readonly open = new SvelteSet<string>();
  problem = $state("");
  #waiting = new Map<string, Promise<void>>();

  readonly rows = $derived.by(() => {
    const rows: Row[] = [];
    this.#add(rows, "", 1);
    return rows;
  });

  #add(rows: Row[], folder: string, level: number): void {
    const names = this.folders.get(folder);
    if (!names) return;
    let position = 0;
    for (const name of names) {
      const isOpen = isFolder(name) && this.open.has(name);
      position++;
      rows.push({ name, label: lastPart(name), isFolder: isFolder(name), isOpen, level, position, count: names.size });
      if (isOpen) this.#add(rows, name, level + 1);
    }
  }

  async load(folder: string): Promise<void> {
    try {
      const names = await namesIn(folder);
      this.problem = "";
      if (names.length || !folder) this.folders.set(folder, new Set(names));
      else this.#forget(folder);
    } catch (problem) {
      if (isDenied(problem)) this.folders.delete(folder);
      this.problem = String(problem instanceof Error ? problem.message : problem);
    }
  }

  /** A folder without keys is none, which the folder above has to show. */
  #forget(folder: string): void {
    this.open.delete(folder);
    this.folders.delete(folder);
    if (this.folders.get(parentOf(folder))?.has(folder)) void this.#loadSoon(parentOf(folder));
  }

  #loadSoon(folder: string): Promise<void> {
    const begun = this.#waiting.get(folder);
    if (begun) return begun;
    const done = new Promise((resolve) => setTimeout(resolve, MERGED_MS)).then(() => {
      this.#waiting.delete(folder);
      return this.load(folder);
    });
    this.#waiting.set(folder, done);
    return done;
  }

  toggle(folder: string, isOpen = !this.open.has(folder)): void {
    if (!isOpen) this.open.delete(folder);
    else {
      this.open.add(folder);
      if (!this.folders.has(folder)) void this.load(folder);
    }
  }

  /** Opens what a key or folder is in. */
  reveal(name: string): void {
    for (const folder of above(name)) this.toggle(folder, true);
    if (name && isFolder(name)) this.toggle(name, true);
  }

  /** Takes note that a key was written or deleted; null: anything may have changed. */
  take(key: string | null, isThere: boolean): void {
    if (key === null) {
      for (const folder of this.folders.keys()) void this.#loadSoon(folder);
      return;
    }
    let folder = parentOf(key);
    while (folder && !this.folders.has(folder)) folder = parentOf(folder);
    const isShown = this.folders.get(folder)?.has(childIn(folder, key)) ?? false;
    if (isShown !== isThere) void this.#loadSoon(folder);
  }
}
