/** Round-trip times between nodes, estimated from their network coordinates. */

import { get, path } from "../../lib/api";
import type { Api } from "../../lib/schema";

type Coordinate = Api["CoordinateObject"];

export interface Trip {
  node: string;
  ms: number;
}

async function coordinateOf(node: string): Promise<Coordinate | undefined> {
  // An unknown node is answered with 404.
  const found = await get<Api["NodeCoordinateObject"][]>(path("/v1/coordinate/node", node)).catch(() => null);
  return found?.value[0]?.Coord;
}

function seconds(a: Coordinate, b: Coordinate): number {
  const raw = Math.hypot(...a.Vec.map((each, at) => each - (b.Vec[at] ?? 0))) + a.Height + b.Height;
  const adjusted = raw + a.Adjustment + b.Adjustment;
  return adjusted > 0 ? adjusted : raw;
}

/** Returns the known round-trip times from a node to the servers, shortest first. */
export async function tripsToServers(node: string): Promise<Trip[]> {
  const from = await coordinateOf(node);
  if (!from) return [];
  const { value } = await get<Api["ServiceNodeObject"][]>("/v1/catalog/service/consul");
  const others = value.filter((each) => each.Node !== node);
  const trips = await Promise.all(
    others.map(async ({ Node }) => {
      const to = await coordinateOf(Node);
      return to ? [{ node: Node, ms: seconds(from, to) * 1000 }] : [];
    }),
  );
  return trips.flat().sort((a, b) => a.ms - b.ms);
}
