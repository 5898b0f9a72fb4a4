import type { ServiceState } from "../../lib/capacity";
import { worst, type Health } from "../../lib/health";
import type { Api } from "../../lib/schema";

/** A service as `/v1/internal/ui/services` sums it up. */
export type Summary = Api["SummaryObject"];

/** The summary is the more recent of the two, but it counts maintenance as a critical check, and ignores weights. */
export function healthOf(summary: Summary, state: ServiceState | undefined): Health {
  if (state?.Maintenance) return worst([state.Status]);
  if (summary.ChecksCritical) return "critical";
  if (summary.ChecksWarning) return "warning";
  return summary.ChecksPassing ? "passing" : "none";
}
