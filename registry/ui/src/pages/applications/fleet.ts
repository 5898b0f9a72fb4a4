/** What the reports of an application's instances mean. */

import { grouped } from "../../lib/groups";
import type { Application, Report, Status } from "./releases";
import { t } from "./words";

/** In addresses, it stands for no profile. No name starts with a hyphen. */
export const NO_PROFILE = "-";

export const profileOf = ({ Profiles }: Report): string => Profiles?.join(",") || NO_PROFILE;
export const profileName = (profile: string): string => (profile === NO_PROFILE ? t("noProfile") : profile);
export const profileQuery = (profile: string) => ({ profile: profile === NO_PROFILE ? undefined : profile });

/** The profiles that the token may read, with the instances that report each. The most used is the first. */
export function profilesOf(app: Application, reports: Report[]): Map<string, Report[]> {
  const reporting = reports.filter((each) => each.Time && (app.Release || (each.Profiles ?? []).every((name) => app.Profiles.includes(name))));
  const found = new Map([...grouped(reporting, profileOf)].sort((a, b) => b[1].length - a[1].length));
  for (const name of app.HasDefault ? [NO_PROFILE, ...app.Profiles] : app.Profiles) found.set(name, found.get(name) ?? []);
  return found;
}

/** The states that need attention come first. */
export const TONES = { rejects: "bad", failing: "bad", behind: "warn", differs: "warn", canary: "accent", silent: "", lastReport: "", onlyFetched: "", upToDate: "good" };
export type State = keyof typeof TONES;

/** Only a passing instance that has confirmed its release is green. The report of any other may be that of a dead process. */
export function stateOf({ Error, Canary, Digest, Health, Release, State }: Report, status: Status, servedDigest?: string | null): State {
  if (Error) return "rejects";
  if (Health === "critical") return "failing";
  if (!Release) return "silent";
  if (Release !== (Canary ? status.Rollout : status)?.Release) return "behind";
  if (Canary) return "canary";
  if (Digest && servedDigest && Digest !== servedDigest) return "differs";
  if (Health !== "passing") return "lastReport";
  return State === "applied" ? "upToDate" : "onlyFetched";
}
