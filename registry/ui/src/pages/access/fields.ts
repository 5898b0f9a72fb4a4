/** Converts between tokens, policies or roles and the texts of forms and comparisons. */

import { typedDuration } from "../../lib/durations";
import { router } from "../../lib/router.svelte";
import type { AclObject, Kind, Link, Templated } from "./objects";
import { t } from "./words";

const split = (text: string): string[] => text.split(/\s+/).filter(Boolean);

/** A templated policy is spelled `TEMPLATE:NAME:DATACENTERS`, without the empty parts at the end. */
const templatesText = (item: AclObject): string =>
  (item.TemplatedPolicies ?? [])
    .map((each) => [each.TemplateName, each.TemplateVariables?.Name, each.Datacenters?.join(",")].join(":").replace(/:+$/, ""))
    .join(" ");

function templatedOf(text: string): Templated {
  const [TemplateName = "", Name, datacenters] = text.split(":");
  return { TemplateName, TemplateVariables: Name ? { Name } : undefined, Datacenters: datacenters?.split(",") };
}

/** Identities are spelled as on the command line: `web:dc1,dc2`. */
export const fieldsOf = (item: AclObject) => ({
  name: item.Name ?? "",
  description: item.Description ?? "",
  rules: item.Rules ?? "",
  datacenters: (item.Datacenters ?? []).join(" "),
  policies: item.Policies ?? [],
  roles: item.Roles ?? [],
  services: (item.ServiceIdentities ?? [])
    .map(({ ServiceName, Datacenters }) => (Datacenters?.length ? `${ServiceName}:${Datacenters.join(",")}` : ServiceName))
    .join(" "),
  nodes: (item.NodeIdentities ?? []).map((each) => `${each.NodeName}:${each.Datacenter}`).join(" "),
  templates: templatesText(item),
  isLocal: item.Local ?? false,
  lifetime: item.ExpirationTTL ?? "",
});

/** Returns the lifetime that a stored token was given, or "" if it never expires. */
export function lifetimeOf({ CreateTime, ExpirationTime }: AclObject): string {
  if (!CreateTime || !ExpirationTime) return "";
  const seconds = Math.round((Date.parse(ExpirationTime) - Date.parse(CreateTime)) / 1000);
  return seconds % 60 ? `${seconds}s` : `${seconds / 60}m`;
}

/** Returns the body of a write. An update replaces everything, so it repeats the fixed fields of `saved`. */
export function objectOf(kind: Kind, fields: ReturnType<typeof fieldsOf>, saved: AclObject): AclObject {
  const named = { ID: saved.ID, Name: fields.name.trim(), Description: fields.description };
  if (kind === "policies") return { ...named, Rules: fields.rules, Datacenters: split(fields.datacenters.replaceAll(",", " ")) };
  const grants = {
    Policies: fields.policies,
    ServiceIdentities: split(fields.services).map((text) => {
      const [ServiceName = "", datacenters] = text.split(":");
      return { ServiceName, Datacenters: datacenters?.split(",") };
    }),
    NodeIdentities: split(fields.nodes).map((text) => {
      const [NodeName = "", Datacenter = router.place.datacenter] = text.split(":");
      return { NodeName, Datacenter };
    }),
    TemplatedPolicies: fields.templates === templatesText(saved) ? saved.TemplatedPolicies : split(fields.templates).map(templatedOf),
  };
  if (kind === "roles") return { ...named, ...grants };
  return {
    ...grants,
    AccessorID: saved.AccessorID,
    Name: saved.Name,
    AuthMethod: saved.AuthMethod,
    ExpirationTime: saved.ExpirationTime,
    ExpirationTTL: (!saved.AccessorID && typedDuration(fields.lifetime)) || undefined,
    Description: fields.description,
    Roles: fields.roles,
    Local: fields.isLocal,
  };
}

/** Whether a stored object has all that a write has sent. It has an expiry in place of a lifetime. */
export const matches = (stored: AclObject, sent: AclObject): boolean => outlineOf(stored) === outlineOf({ ...sent, ExpirationTTL: undefined });

/** Returns the editable parts as text, one item per line. */
export function outlineOf(item: AclObject): string {
  const fields = fieldsOf(item);
  const names = (links: Link[]) => links.map((link) => link.Name).sort();
  const sections: [string, string[]][] = [
    [t("name"), [fields.name]],
    [t("description"), [fields.description]],
    [t("lifetime"), [fields.lifetime]],
    [t("scope"), fields.isLocal ? [t("local")] : []],
    [t("datacenters"), split(fields.datacenters)],
    [t("policies"), names(fields.policies)],
    [t("roles"), names(fields.roles)],
    [t("services"), split(fields.services)],
    [t("nodes"), split(fields.nodes)],
    [t("templates"), split(fields.templates)],
    [t("rules"), fields.rules.split("\n")],
  ];
  return sections
    .filter(([, lines]) => lines.some(Boolean))
    .map(([title, lines]) => `${title}:\n  ${lines.join("\n  ")}\n`)
    .join("");
}
