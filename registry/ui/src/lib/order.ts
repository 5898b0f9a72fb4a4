/** The sort order of a list. The URL has `sort=name`, or `sort=-name` for descending. */

import { router } from "./router.svelte";

export interface Column<T> {
  /** The column's name in the URL. */
  id: string;
  title: string;
  compare: (a: T, b: T) => number;
}

export interface Order {
  id: string;
  isReversed: boolean;
}

/** Returns the `sort` parameter of the URL. */
export const chosenOrder = (): string => router.place.query.get("sort") ?? "";

export function readOrder(text: string): Order {
  return text.startsWith("-") ? { id: text.slice(1), isReversed: true } : { id: text, isReversed: false };
}

/** Sorts by the chosen column, then by all columns in their order. */
export function inOrder<T>(items: readonly T[], columns: readonly Column<T>[], text: string): T[] {
  const { id, isReversed } = readOrder(text);
  const chosen = columns.find((each) => each.id === id);
  const sign = isReversed ? -1 : 1;
  return [...items].sort((a, b) => {
    let result = chosen ? sign * chosen.compare(a, b) : 0;
    for (const column of columns) result ||= column.compare(a, b);
    return result;
  });
}
