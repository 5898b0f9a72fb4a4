/** Searches the catalog for a text from an alert: an id, an address, a DNS name or a label. */

import { get } from "./api";
import { router } from "./router.svelte";

/** A node has no `Service`, and a service has no `Node`. An instance has both. */
export interface Place {
  Node: string;
  Service: string;
  ServiceID: string;
  Field: "id" | "check" | "address" | "name" | "tag" | "meta";
  Value: string;
  /** The text is a whole id, address or name. */
  Exact: boolean;
}

export interface Places {
  Found: Place[];
  More: boolean;
  datacenter: string;
}

/** Searches the datacenter that a DNS name in the text names, else the one that is shown. */
export async function findPlaces(text: string, datacenters: readonly string[], signal: AbortSignal): Promise<Places> {
  const named = /\.(?:service|node)\.([^.]+)\./.exec(text.toLowerCase())?.[1];
  const datacenter = datacenters.find((each) => each === named) ?? router.place.datacenter;
  const { value } = await get<Omit<Places, "datacenter">>("/v1/internal/ui/search-catalog", { text, dc: datacenter }, { signal });
  return { ...value, datacenter };
}

export function addressOf({ Node, Service, ServiceID, Value }: Place, datacenter: string): string {
  if (!Service) return router.to("nodes", Node, {}, datacenter);
  // The value of a service is the tag in its DNS name.
  if (!Node) return router.to("services", Service, Value ? { filter: Value } : {}, datacenter);
  const id = `${Node}/${ServiceID}`;
  return router.to("services", Service, { instance: id, open: id }, datacenter);
}
