/**
 * Shows which actions the token may not take. Servers still decide each request, so an action is
 * offered while the rules are unknown.
 *
 *     <button {@attach guard(writeDenial("key", name))} onclick={edit}>
 */

import type { Attachment } from "svelte/attachments";
import { say, toasts } from "../toasts.svelte";
import { neededText } from "./denials";
import { ownRights, type Explanation } from "./rights";

/** One name, at least one name with this prefix, or all of them. */
type Reach = "name" | "some" | "all";

/** Follows `registry/acl/permissions.py`: an exact rule wins, then the longest prefix, then the default. */
function may(rights: Explanation, levels: string[], resource: string, name: string, reach: Reach): boolean {
  const rules = rights.Rules.filter((rule) => rule.Resource === resource);
  const exact = reach === "name" ? rules.find((rule) => !rule.Prefix && rule.Name === name) : undefined;
  const above = rules.filter((rule) => rule.Prefix && name.startsWith(rule.Name)).sort((a, b) => b.Name.length - a.Name.length);
  const deciding = exact ?? above[0];
  const isAllowed = deciding ? levels.includes(deciding.Access) : rights.DefaultPolicy === "allow" && resource !== "acl";
  if (reach === "name") return isAllowed;
  const below = rules.filter((rule) => rule.Name.startsWith(name)).map((rule) => levels.includes(rule.Access));
  return reach === "some" ? isAllowed || below.includes(true) : isAllowed && !below.includes(false);
}

/** Returns a text that names the missing right to write, or "" if none is known to be missing. */
export function writeDenial(resource: string, name = "", reach: Reach = "name"): string {
  const rights = ownRights();
  if (rights?.Mode !== "enforce" || may(rights, ["write"], resource, name, reach)) return "";
  return neededText({ Resource: resource, Name: name, Access: reach === "all" ? "write-tree" : "write" });
}

/** The same for reading all keys with this prefix. The API hides the others without a word. */
export function folderDenial(prefix: string): string {
  const rights = ownRights();
  if (rights?.Mode !== "enforce" || may(rights, ["read", "list", "write"], "key", prefix, "all")) return "";
  return neededText({ Resource: "key", Name: prefix, Access: "read" });
}

/** Shows a denial as a message, once however often the user tries. */
export function explainDenial(denial: string): void {
  if (!toasts.some((each) => each.text === denial)) say(denial, { isProblem: true });
}

/**
 * Disables a button or link while there is a denial. Unlike with `disabled`, the keyboard still
 * reaches it. Screen readers and the tooltip give the reason, and pressing it shows the reason too.
 */
export const guard = (denial = ""): Attachment<HTMLElement> => (element) => {
  if (!denial) return;
  const { title } = element;
  function refuse(event: Event): void {
    event.preventDefault();
    event.stopImmediatePropagation();
    explainDenial(denial);
  }
  element.ariaDisabled = "true";
  element.ariaDescription = denial;
  element.title = title ? `${title}\n${denial}` : denial;
  element.addEventListener("click", refuse, { capture: true });
  return () => {
    element.ariaDisabled = element.ariaDescription = null;
    element.title = title;
    element.removeEventListener("click", refuse, { capture: true });
  };
};
