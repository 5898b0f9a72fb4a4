/** The tree of keys: each folder is loaded when it is opened, and again when something in it changes. */

import { SvelteMap, SvelteSet } from "svelte/reactivity";
import { isDenied } from "../../lib/api";
import { problemText } from "../../lib/refusals";
import { above, childIn, isFolder, lastPart, parentOf } from "./names";
import { namesIn } from "./store";

export interface Row {
  name: string;
  label: string;
  isFolder: boolean;
  isOpen: boolean;
  /** 1 at the top. */
  level: number;
  /** The position among its siblings, from 1. */
  position: number;
  count: number;
}

/** Changes within this interval cause a single reload of a folder. */
const MERGED_MS = 250;

export class Tree {
  /** The children of each loaded folder. */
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
      if (names || !folder) this.folders.set(folder, new Set(names));
      else this.#forget(folder);
    } catch (problem) {
      if (isDenied(problem)) this.folders.delete(folder);
      this.problem = problemText(problem);
    }
  }

  /** Removes an empty folder and reloads its parent. */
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

  /** Expands the folders that lead to a key or folder. */
  reveal(name: string): void {
    for (const folder of above(name)) this.toggle(folder, true);
    if (name && isFolder(name)) this.toggle(name, true);
  }

  /** Handles a written or deleted key. null reloads all folders. */
  take(key: string | null, isThere: boolean): void {
    if (key === null) {
      for (const folder of ["", ...this.open, ...this.folders.keys()]) void this.#loadSoon(folder);
      return;
    }
    let folder = parentOf(key);
    while (folder && !this.folders.has(folder)) folder = parentOf(folder);
    const isShown = this.folders.get(folder)?.has(childIn(folder, key)) ?? false;
    if (key === folder || isShown !== isThere) void this.#loadSoon(folder);
  }
}
