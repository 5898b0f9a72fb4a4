/** The drains, the maintenance and the weights of a page, and what its dialog changes. */

import { writeDenial } from "../../lib/access/guard";
import { get, getIfSupported } from "../../lib/api";
import { isMaintenance, type Check } from "../../lib/catalog";
import { Reloaded } from "../../lib/reloaded.svelte";
import type { Api } from "../../lib/schema";
import { moment } from "../../lib/shown";
import { GROUPS, nameOf } from "../../pages/timeline/entries";
import { onEntry } from "../../pages/timeline/feed.svelte";
import { t } from "./words";

export const TARGET = ["Service", "ServiceID", "Node", "Zone"] as const;
type Names = Record<(typeof TARGET)[number], string>;
export type Target = Partial<Names>;

export type Drain = Api["DrainObject"] & { Kind: "drain" };
export type Weight = Api["TargetWeightObject"] & { Kind: "weight" };
type Maintenance = Names & { Kind: "maintenance"; Reason: string };
export type Row = Drain | Weight | Maintenance;

export type Action = "drain" | "undrain" | "weight";

/** As in `registry/values/steering.py`. */
export const ENDANGERED_HEADER = "X-Registry-Endangered";
const DRAIN_PREFIX = "_service_maintenance:_drain:";

export const DRAINS = "/v1/drains";
export const WEIGHTS = "/v1/weights";

export const keyOf = (target: Target): string => JSON.stringify(TARGET.map((name) => target[name] ?? "")).toLowerCase();

export const titleOf = (target: Target): string => TARGET.flatMap((name) => (target[name] ? `${t(name)} ${target[name]}` : [])).join(" · ");

export const factsOf = ({ Label, Reason, ExpiresAt, Author }: Pick<Weight, "Reason" | "Author"> & Partial<Pick<Drain, "Label" | "ExpiresAt">>) =>
  [Label, Reason, ExpiresAt && t("until", { time: moment(Date.parse(ExpiresAt)) }), nameOf(Author) && t("by", { author: nameOf(Author) })].filter(Boolean);

export function denialOf({ Service, Node }: Target): string {
  return Service ? writeDenial("service", Service) : writeDenial("node", Node, Node ? "name" : "all");
}

type Located = Pick<Api["NodeServiceObject"], "Locality" | "Meta">;

/** The zone of an instance, as in `registry/values/health/traffic.py`. */
export const zoneOf = (own: Located, node: Located): string => own.Locality?.Zone || node.Locality?.Zone || own.Meta?.["zone"] || node.Meta?.["zone"] || "";

/** Returns a test for the targets that match one of these instances. */
export function covering(instances: Target[]): (target: Target) => boolean {
  const keys = new Map<string, Set<string>>();
  return (target) => {
    const names = TARGET.filter((name) => target[name]);
    const key = (each: Target) => JSON.stringify(names.map((name) => each[name])).toLowerCase();
    if (!keys.has(names.join())) keys.set(names.join(), new Set(instances.map(key)));
    return keys.get(names.join())!.has(key(target));
  };
}

/** The command that ends maintenance. People copy it into a shell, so an unusual id is quoted. */
export function maintCommand({ ServiceID }: Target): string {
  if (!ServiceID) return "registry maint -disable";
  return `registry maint -disable -service=${/^[\w.:-]+$/.test(ServiceID) ? ServiceID : `'${ServiceID.replaceAll("'", `'\\''`)}'`}`;
}

async function readMaintenance(service?: string): Promise<Maintenance[]> {
  const { value } = await get<Check[]>("/v1/health/state/critical", { filter: 'CheckID contains "_maintenance"' });
  const isOfOther = ({ ServiceName }: Check) => service && ServiceName && ServiceName.toLowerCase() !== service.toLowerCase();
  return value
    .filter((each) => isMaintenance(each) && !each.CheckID.startsWith(DRAIN_PREFIX) && !isOfOther(each))
    .map(({ ServiceName, ServiceID, Node, Notes }) => ({ Kind: "maintenance", Service: ServiceName, ServiceID, Node, Zone: "", Reason: Notes }));
}

/** The drain or the weight of exactly this target. */
export function rowOf<Kind extends "drain" | "weight">(rows: Row[] | undefined, kind: Kind, target: Target) {
  const key = keyOf(target);
  return rows?.find((each): each is Extract<Row, { Kind: Kind }> => each.Kind === kind && keyOf(each) === key);
}

export async function read(service?: string): Promise<{ rows: Row[]; isSupported: boolean }> {
  const [drains, maintenance, weights] = await Promise.all([
    getIfSupported<Api["DrainObject"][]>(DRAINS, { service }),
    readMaintenance(service),
    getIfSupported<Api["TargetWeightObject"][]>(WEIGHTS, { service }),
  ]);
  const rows = [
    ...(drains.value ?? []).map((each): Drain => ({ ...each, Kind: "drain" })),
    ...maintenance,
    ...(weights.value ?? []).map((each): Weight => ({ ...each, Kind: "weight" })),
  ];
  return { rows, isSupported: drains.value !== null };
}

/** The page must use `followWithTimeline`. With `service`, the rows of other services are left out. */
export class Steering extends Reloaded<Awaited<ReturnType<typeof read>>> {
  /** What the open dialog does. `weight` is the weight that counts now, wherever it comes from. */
  asked = $state.raw<{ action: Action; target: Target; weight?: number } | null>(null);

  constructor(service?: string) {
    super(async () => ({ value: await read(service) }));
    onEntry(GROUPS.maintenance, this.reload);
  }

  /** Returns the first of these targets that has a drain or a weight, or else the first of all. */
  deciding(kind: "drain" | "weight", targets: Target[]): Target {
    return targets.find((target) => rowOf(this.value?.rows, kind, target)) ?? targets[0]!;
  }

  drainOf(target: Target): Drain | undefined {
    return rowOf(this.value?.rows, "drain", target);
  }

  /** Whether the whole node is drained, by its name or by its zone. */
  isDrained(Node: string, Zone: string): boolean {
    return this.#drained.has(keyOf({ Node })) || (!!Zone && this.#drained.has(keyOf({ Zone })));
  }

  readonly #drained = $derived(new Set(this.value?.rows.filter((each) => each.Kind === "drain").map(keyOf)));
}
