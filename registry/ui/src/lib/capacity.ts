/** The past of checks, and services and nodes as the agent judges them (`registry/values/health/capacity.py`). */

import { agent } from "./agent.svelte";
import { get } from "./api";
import { isMaintenance, SERVER_SERVICE, worstFirst, type Check } from "./catalog";
import { Reloaded } from "./reloaded.svelte";
import type { Api } from "./schema";

export type Past = Pick<CheckState, "Since" | "Availability" | "Flapping">;

/** `Output` is the reason if the check stands for maintenance. */
export type CheckState = Api["CheckState"];
export type ServiceState = Api["ServiceState"];
export type FailureGroup = Api["FailureGroup"];
export type Triage = Api["Diagnosis"];
type History = Omit<Api["CheckHistoryObject"], "Since"> & Past;

/** Whether a service passes only because its nodes do. That is enough for the servers' own service. */
export const passesUnchecked = (state: ServiceState | undefined): boolean =>
  state?.Status === "passing" && state.Name !== SERVER_SERVICE && !state.Flapping && Boolean(state.Cause?.IsOfNode);

const keyOf = (check: { Node: string; CheckID: string }) => JSON.stringify([check.Node, check.CheckID]).toLowerCase();

/** The histories of the checks of a service or a node. Call `reload` when a check changes. */
export class Histories extends Reloaded<Map<string, History>> {
  constructor(subject: { service: string } | { node: string }) {
    super(async () => {
      if (!agent.hasTimeline) return { value: new Map() };
      const { value } = await get<History[]>("/v1/timeline/checks", subject);
      return { value: new Map(value.map((each) => [keyOf(each), each])) };
    });
  }

  ofCheck(check: Check | undefined): History | undefined {
    const found = check && this.value?.get(keyOf(check));
    // The stream is faster: the history may still be that of the previous status.
    return found && (found.Status === check.Status ? found : { ...found, Since: null });
  }

  /** An instance fails since its first worst check does, and passes since its last check does. */
  ofInstance(checks: readonly Check[]): Past {
    const planned = checks.filter(isMaintenance);
    const status = worstFirst(checks)[0]?.Status;
    const deciding = planned.length ? planned : checks.filter((each) => each.Status === status);
    const times = deciding.map((each) => this.ofCheck(each)?.Since ?? "").sort();
    const found = checks.flatMap((each) => (isMaintenance(each) ? [] : (this.ofCheck(each) ?? [])));
    const shares = found.flatMap((each) => each.Availability ?? []);
    return {
      Since: times.at(status === "passing" ? -1 : 0) || null,
      Availability: shares.length ? Math.min(...shares) : null,
      Flapping: found.some((each) => each.Flapping),
    };
  }
}
