import type { ServiceState } from "../../lib/capacity";
import { worst, type Health } from "../../lib/health";
import type { Api } from "../../lib/schema";

/** A service as `/v1/internal/ui/services` sums it up. */
export type Summary = Api["SummaryObject"];

/** The summary is the more recent of the two, but it counts maintenance as a critical check. */
export function healthOf(summary: Summary, state: ServiceState | undefined): Health {
  if (summary.ChecksCritical) return state?.Maintenance ? worst([state.Status]) : "critical";
  if (summary.ChecksWarning) return "warning";
  return summary.ChecksPassing ? "passing" : "none";
}
