import { metaOf, endpoint, healthOfInstance, type Instance } from "../../lib/catalog";
import { searchable } from "../../lib/filter";
import type { Health } from "../../lib/health";

/** An instance with precomputed values for its row. */
export interface Row {
  id: string;
  instance: Instance;
  health: Health;
  endpoint: string;
  text: string;
}

export const idOf = ({ Node, Service }: Instance): string => `${Node.Node}/${Service.ID}`;

export function rowOf(instance: Instance): Row {
  const { Node, Service, Checks } = instance;
  const address = endpoint(Service.Address || Node.Address, Service.Port);
  const meta = Object.entries({ ...metaOf(Node), ...Service.Meta }).map(([name, value]) => `${name}=${value}`);
  const checks = Checks.flatMap((each) => [each.Name, each.Output, each.Notes]);
  return {
    id: idOf(instance),
    instance,
    health: healthOfInstance(Service, Checks),
    endpoint: address,
    text: searchable([Node.Node, Service.ID, address, ...(Service.Tags ?? []), ...meta, ...checks]),
  };
}

export const lastChange = ({ Service, Checks }: Instance): number =>
  Math.max(Service.ModifyIndex, ...Checks.map((each) => each.ModifyIndex));
