/** The health of checks, services and nodes. */

import { words } from "./words";

export type Health = "critical" | "warning" | "maintenance" | "drained" | "passing" | "none";

const t = words(
  { critical: "Critical", warning: "Warning", maintenance: "Maintenance", drained: "Drained", passing: "Passing", none: "No checks" },
  { critical: "严重", warning: "警告", maintenance: "维护中", drained: "已摘流", passing: "正常", none: "无检查" },
);

/** Worst first. */
export const HEALTHS: readonly Health[] = ["critical", "warning", "maintenance", "drained", "passing", "none"];

export const healthName = (health: Health): string => t(health);

export function worst(healths: Iterable<string>): Health {
  let found: Health = "none";
  for (const each of healths) {
    const rank = HEALTHS.indexOf(each as Health);
    if (rank >= 0 && rank < HEALTHS.indexOf(found)) found = each as Health;
  }
  return found;
}

/** The health of a node. A drain does not hide a failure. */
export const withDrain = (health: Health, isDrained: boolean): Health => (isDrained ? worst([health, "drained"]) : health);

/** A service is critical only if a failure leaves less than half of its instances, or if none is left. */
export function ofService(worstInstance: Health, healthy: number, total: number): Health {
  if (!healthy) return "critical";
  return worstInstance === "critical" && 2 * healthy >= total ? "warning" : worstInstance;
}
