/** The text filter of a list. Its value is in the URL. */

import { router } from "./router.svelte";

/** Joins the texts that the filter searches. */
export const searchable = (texts: readonly (string | undefined)[]): string => texts.join("\n").toLowerCase();

/** Returns a test of whether a `searchable` text contains all words of the filter. */
export function textFilter(): (text: string) => boolean {
  const wanted = (router.place.query.get("filter") ?? "").toLowerCase().split(/\s+/).filter(Boolean);
  return (text) => wanted.every((word) => text.includes(word));
}
