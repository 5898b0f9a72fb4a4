/** Chooses the finished releases that an application's page shows. */

import { isPublished, isUnfinished, rolloutOf, type Release, type Rollout } from "./releases";

export const isFailure = (state: Rollout["State"]): boolean => state === "failed" || state === "unconfirmed";

/**
 * Returns the release that has ended last, and the last failure if that is another one. A failure
 * stays until a release is served after it. Releases end in any order, because some wait for approval.
 */
export async function outcomesOf(app: string, releases: Release[]): Promise<Rollout[]> {
  const ended = releases
    .flatMap(({ Number, Applications }) => Applications.filter((each) => each.Application === app).map((each) => ({ ...each, Number })))
    .filter(({ State }) => !isUnfinished(State))
    .sort((a, b) => Date.parse(b.Time) - Date.parse(a.Time) || b.Number - a.Number);
  const decisive = ended.find(({ State }) => isFailure(State) || isPublished(State));
  const shown = new Set([ended[0], decisive && isFailure(decisive.State) ? decisive : undefined].filter((each) => each !== undefined));
  const rollouts = await Promise.all([...shown].map(async ({ Number }) => (await rolloutOf(app, Number)).value));
  // For a replaced release, the servers return the release that carries its change.
  return [...new Map(rollouts.map((each) => [each.Release, each])).values()].filter(({ State }) => !isUnfinished(State));
}
