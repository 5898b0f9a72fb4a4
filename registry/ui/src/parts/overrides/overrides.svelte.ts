/** The overrides of a page, and the one that its dialog edits. */

import { writeDenial } from "../../lib/access/guard";
import { getIfSupported, send } from "../../lib/api";
import { Reloaded } from "../../lib/reloaded.svelte";
import type { Api } from "../../lib/schema";
import { attempt } from "../../lib/toasts.svelte";
import { t } from "./words";

export type Override = Api["InstanceOverrideObject"];

export const TARGET = ["Service", "ServiceID", "Node", "Zone"] as const;
export type Target = Partial<Pick<Override, (typeof TARGET)[number]>>;

/** As in `registry/values/overrides.py`. */
export const FORCE_HINT = "; repeat it with force";

const PATH = "/v1/overrides";

export const keyOf = (target: Target): string => JSON.stringify(TARGET.map((name) => target[name] ?? "")).toLowerCase();

export const titleOf = (target: Target): string => TARGET.flatMap((name) => (target[name] ? `${t(name)} ${target[name]}` : [])).join(" · ");

export function denialOf({ Service, Node }: Target): string {
  return Service ? writeDenial("service", Service) : writeDenial("node", Node, Node ? "name" : "all");
}

type Located = Pick<Api["NodeServiceObject"], "Locality" | "Meta">;

/** The zone of an instance, as in `registry/values/traffic.py`. */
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

/** Call `reload` when the catalog changes. The value is null if there can be no overrides. */
export class Overrides extends Reloaded<Override[] | null> {
  /** It has a `ModifyIndex` if it is stored. */
  edited = $state.raw<Partial<Override> | null>(null);

  constructor(service?: string) {
    super(() => getIfSupported<Override[]>(PATH, { service }));
  }

  of(target: Target): Override | undefined {
    const key = keyOf(target);
    return this.value?.find((each) => keyOf(each) === key);
  }

  /** Opens the dialog with the present override of a target, and these changes. */
  edit(target: Target, changes: Partial<Override> = {}): void {
    void attempt(async () => {
      this.value = (await this.ask()).value;
      const names = Object.fromEntries(TARGET.map((name) => [name, target[name] ?? ""]));
      this.edited = { ...names, ...this.of(target), ...changes };
    });
  }

  /** Replaces the edited override, unless another write came first. */
  async save(body: Partial<Override> & { TTL?: string }, force: boolean): Promise<Api["OverrideOutcomeObject"]> {
    const outcome = await send<Api["OverrideOutcomeObject"]>("PUT", PATH, { cas: this.edited?.ModifyIndex ?? 0, force }, body);
    this.reload();
    if (!outcome.Written) throw new Error(t("conflict"));
    return outcome;
  }
}
