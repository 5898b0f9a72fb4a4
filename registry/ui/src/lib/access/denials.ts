/** Describes decisions of access control in the user's language. */

import type { Api } from "../schema";
import { words } from "../words";

export type Need = Pick<Api["DecisionObject"], "Resource" | "Name" | "Access">;

/** `Rule` is empty if the default policy decided. */
export interface Decision extends Need {
  Rule?: string | null;
  Policy?: string | null;
}

const t = words(
  {
    denied: "Permission denied: this needs {right}.",
    deniedFor: "Permission denied: this needs {right} for “{name}”.",
    rule: "Decided by the rule {rule} in {policy}.",
    noRule: "No rule matches, so the default applies.",
  },
  {
    denied: "权限不足：需要 {right} 权限。",
    deniedFor: "权限不足：需要对“{name}”的 {right} 权限。",
    rule: "由 {policy} 中的规则 {rule} 决定。",
    noRule: "没有匹配的规则，因此按默认方式处理。",
  },
);

export const neededText = ({ Resource, Access, Name }: Need): string =>
  t(Name ? "deniedFor" : "denied", { right: `${Resource}:${Access}`, name: Name });

export const reasonOf = ({ Rule, Policy }: Decision): string =>
  Rule ? t("rule", { rule: Rule, policy: Policy ?? "" }) : t("noRule");

/** Returns the explanation of a denied request, or "" if the response has none. */
export function denialOf(response: Response): string {
  const header = response.headers.get("X-Registry-Denied");
  if (!header) return "";
  const decision = JSON.parse(header) as Decision;
  const need = neededText(decision);
  // The agent leaves out a rule that would reveal a name, so a missing rule proves nothing.
  return decision.Rule ? `${need} ${reasonOf(decision)}` : need;
}
