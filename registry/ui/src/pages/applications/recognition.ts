/** Finds out whether a release has been made, after the response to its `apply` was lost. */

import { identity } from "../../lib/access/identity.svelte";
import type { Api } from "../../lib/schema";
import { difference, planOf, releasesOf, type Difference, type Plan, type Release } from "./releases";

/** A request with its plan. `newest` is the application's last release before it. */
export interface Sent {
  app: string;
  body: Api["ReleaseBody"];
  plan: Plan;
  newest: number;
}

/** What a release does, as texts to compare: the overrides that it names, or else the values that it changes. */
function contentOf({ Overrides, Changes }: Difference, { Set, Unset }: Api["ReleaseBody"]): string[] {
  const named = Overrides.filter(({ Action }) => Action === "set" || Action === "dropped");
  if (Set || Unset) return named.map(({ Action, AllProfiles, Profile, Name, Value }) => JSON.stringify([Action, AllProfiles, Profile, Name, Value]));
  return Changes.map(({ Name, New }) => JSON.stringify([Name, New]));
}

function mayBeOwn({ Number, Message, Author }: Release, { body, newest }: Sent): boolean {
  const accessor = identity().token?.accessor;
  return Number > newest && Message.endsWith(body.Message ?? "") && (!accessor || Author?.AccessorID === accessor);
}

/** Neither the message nor the author proves it: messages have defaults, and people share tokens. */
export async function isMade(sent: Sent): Promise<boolean | undefined> {
  const { app, body, plan } = sent;
  const { value: releases } = await releasesOf(app);
  if (plan.Applications.length && plan.Applications.every(({ Action }) => Action === "ends")) {
    const ended = releases.find(({ Number }) => Number === (plan.Undoes || plan.Applications[0]!.Release));
    return !!ended?.Applications.some(({ State, Withdrawn }) => State === "aborted" || Withdrawn);
  }
  for (const release of releases.filter((each) => mayBeOwn(each, sent))) {
    const made = new Set(contentOf(await difference(release.Number, app), body));
    if (!contentOf(plan, body).every((each) => made.has(each))) continue;
    if (!body.Set?.some((each) => each.Secret)) return true;
    // No response has the value of a secret. But for a token that may read it, a plan with the same value changes nothing.
    const again = await planOf(body);
    return !again.Changed || again.Applications.some(({ Action }) => Action === "continues") || undefined;
  }
  return false;
}
