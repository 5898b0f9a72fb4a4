/** Why the services of a node are in the catalog. */

import { get } from "../../lib/api";
import type { Api } from "../../lib/schema";

export type Origin = Api["OriginObject"];

/** Returns the origins by service ID, or none if the request fails. */
export async function originsOf(node: string): Promise<Record<string, Origin>> {
  return get<Record<string, Origin>>("/v1/internal/ui/origins", { node }).then(
    ({ value }) => value,
    () => ({}),
  );
}
