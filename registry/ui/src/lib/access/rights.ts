/** The rights of a token, as `/v1/acl/explain` reports them. The UI only shows them; servers decide. */

import { agent } from "../agent.svelte";
import { inquire } from "../api";
import { router } from "../router.svelte";
import type { Api } from "../schema";
import type { Need } from "./denials";
import { identity } from "./identity.svelte";

export type Explanation = Api["ExplanationObject"];

/** A token, or a text of rules. Without both it is the caller's token. */
export interface Explained {
  AccessorID?: string;
  Rules?: string;
}

export const explain = async (subject: Explained, Requests: Need[] = []): Promise<Explanation> =>
  (await inquire("/v1/acl/explain", { ...subject, Requests })).json();

/** Loads the caller's rules for the datacenter that is shown. A failure keeps the known rules. */
export async function loadRights(): Promise<void> {
  if (agent.accessControl === "off") return;
  const { rights } = identity();
  const { datacenter } = router.place;
  rights.set(datacenter, await explain({}).catch(() => rights.get(datacenter) ?? null));
}

export const ownRights = (): Explanation | null | undefined => identity().rights.get(router.place.datacenter);

/** Returns how much of a resource the caller may read; "all" if the rules are unknown. */
export function readable(resource: string): "all" | "some" | "none" {
  const rights = ownRights();
  if (rights?.Mode !== "enforce") return "all";
  const rules = rights.Rules.filter((rule) => rule.Resource === resource);
  const allowed = rules.map((rule) => rule.Access !== "deny");
  if (!rules.some((rule) => rule.Prefix && !rule.Name)) allowed.push(rights.DefaultPolicy === "allow");
  if (!allowed.includes(false)) return "all";
  return allowed.includes(true) ? "some" : "none";
}

/** Whether the rules may hide some of these resources, so that an empty list proves nothing. */
export const mayHide = (...resources: string[]): boolean => resources.some((each) => readable(each) !== "all");

