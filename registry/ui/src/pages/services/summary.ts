import { passesUnchecked, type ServiceState } from "../../lib/capacity";
import { ofService, worst, type Health } from "../../lib/health";
import type { Api } from "../../lib/schema";

/** A service as `/v1/internal/ui/services` sums it up. */
export type Summary = Api["SummaryObject"];

/** The summary is the more recent of the two, but it counts maintenance as a critical check, and ignores weights. */
export function worstOf(summary: Summary, state: ServiceState | undefined): Health {
  if (state?.Maintenance) return worst([state.Status]);
  if (summary.ChecksCritical) return "critical";
  if (summary.ChecksWarning) return "warning";
  return summary.ChecksPassing && !passesUnchecked(state) ? "passing" : "none";
}

export function healthOf(summary: Summary, state: ServiceState | undefined): Health {
  const health = worstOf(summary, state);
  if (health !== "critical") return health;
  if (state?.Status === health) return ofService(health, state.Healthy, state.Instances);
  // Until the state has caught up, each check counts as one instance.
  return ofService(health, summary.InstanceCount - summary.ChecksCritical, summary.InstanceCount);
}
