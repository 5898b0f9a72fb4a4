/** URLs of keys and folders. They keep the current search. */

import { router } from "../../lib/router.svelte";

export function placeOf(name: string, query: Record<string, string> = {}): string {
  const search = router.place.query.get("search");
  return router.to("kv", name, search ? { search, ...query } : query);
}
