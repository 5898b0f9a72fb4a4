/** The API's types of nodes, services and checks, and helpers for them. */

import { worst, type Health } from "./health";
import type { Api } from "./schema";

export type Check = Api["CheckObject"];
export type Service = Api["NodeServiceObject"];

/** An instance of a service, with its own checks and those of its node. */
export type Instance = Api["InstanceObject"];
export type Node = Api["UiNodeObject"];

export const GOSSIP_CHECK = "serfHealth";
const NODE_MAINTENANCE = "_node_maintenance";
const SERVICE_MAINTENANCE = "_service_maintenance:";
const SEGMENT = "consul-network-segment";
const REPORTED_VERSION = "consul-version";
export const SERVER_SERVICE = "consul";
const LEASE_NODE = "_leases-";

export const isMaintenance = ({ CheckID, Status }: Check): boolean =>
  Status === "critical" && (CheckID === NODE_MAINTENANCE || CheckID.startsWith(SERVICE_MAINTENANCE));

/** Maintenance is no failure, whatever the other checks say. */
export const healthOf = (checks: readonly Check[]): Health =>
  checks.some(isMaintenance) ? "maintenance" : worst(checks.map((each) => each.Status));

/** Returns the node's gossip check, or undefined if the node has no agent. */
export const gossip = (checks: readonly Check[]): Check | undefined =>
  checks.find((each) => each.CheckID === GOSSIP_CHECK);

export type Agent = "alive" | "silent" | "none";

export function agentOf(checks: readonly Check[]): Agent {
  const check = gossip(checks);
  if (!check) return "none";
  return check.Status === "passing" ? "alive" : "silent";
}

/** The check that keeps a service, or without `id` a node, in maintenance; its notes say why. */
export const maintenance = (checks: readonly Check[], id = ""): Check | undefined =>
  checks.find((each) => each.CheckID === (id ? SERVICE_MAINTENANCE + id : NODE_MAINTENANCE));

/** The servers register this service themselves. */
export const isOfServers = (service: Service): boolean => service.Service === SERVER_SERVICE;

/** The checks of a node say nothing about a service on it, except about the servers' own service. */
export const isUnchecked = (service: Service, checks: readonly Check[]): boolean =>
  !isOfServers(service) && !checks.some((each) => each.ServiceID);

/** A failing node fails its instances, but only a check of the instance can make it pass. */
export function healthOfInstance(service: Service, checks: readonly Check[]): Health {
  const health = healthOf(checks);
  return health === "passing" && isUnchecked(service, checks) ? "none" : health;
}

export const isServer = (node: Node): boolean => node.Services.some(isOfServers);

/** The metadata of a node. Every agent adds an empty segment and Consul's version, which say nothing. */
export function metaOf(node: Pick<Node, "Meta">): Record<string, string> {
  const entries = Object.entries(node.Meta ?? {});
  return Object.fromEntries(entries.filter(([name, value]) => name !== REPORTED_VERSION && (value || name !== SEGMENT)));
}

/** Such a node is no machine: it holds the leased instances of one service. */
export const holdsLeases = (node: string): boolean => node.startsWith(LEASE_NODE);

export const ownChecks = (node: Node): Check[] => node.Checks.filter((each) => !each.ServiceID);

/** `host:port`, with an IPv6 address in brackets; the host alone without a port. */
export function endpoint(host: string, port: number): string {
  const shown = host.includes(":") ? `[${host}]` : host;
  return port ? `${shown}:${port}` : host;
}

/** The sort order of check states, worst first. */
const RANKS: Record<string, number> = { critical: 0, warning: 1, passing: 2 };

export const worstFirst = (checks: readonly Check[]): Check[] =>
  [...checks].sort((a, b) => (RANKS[a.Status] ?? 3) - (RANKS[b.Status] ?? 3));
