import type { ServiceState } from "../../lib/capacity";
import { type Health } from "../../lib/health";

/** A service as `/v1/internal/ui/services` sums it up. */
export interface Summary {
  Name: string;
  Kind?: string;
  ProxyFor?: string[];
  Tags: string[] | null;
  Nodes: string[];
  InstanceCount: number;
  ChecksPassing: number;
  ChecksWarning: number;
  ChecksCritical: number;
}

/** The summary is the more recent of the two, but it counts maintenance as a critical check. */
export function healthOf(summary: Summary, state: ServiceState | undefined): Health {
  if (summary.ChecksCritical) return state?.Maintenance ? state.Status : "critical";
  if (summary.ChecksWarning) return "warning";
  return summary.ChecksPassing ? "passing" : "none";
}
