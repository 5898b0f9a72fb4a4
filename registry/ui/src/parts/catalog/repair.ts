/** Removal and maintenance of nodes and instances, with their explanations. */

import { writeDenial } from "../../lib/access/guard";
import type { Action } from "../../lib/actions.svelte";
import { agent } from "../../lib/agent.svelte";
import { send } from "../../lib/api";
import { agentOf, healthOf, isOfServers, maintenance, type Check, type Service } from "../../lib/catalog";
import { router } from "../../lib/router.svelte";
import type { Api } from "../../lib/schema";
import type { IconName } from "../Icon.svelte";
import { originsOf } from "./origins";
import { t } from "./words";

export interface Subject {
  node: string;
  /** Undefined if the subject is the node itself. */
  service?: Service;
  checks: readonly Check[];
  /** How many services a node has. */
  services?: number;
}

export interface Task extends Subject {
  what: "remove" | "begin" | "end";
}

export const ICONS: Record<Task["what"], IconName> = { remove: "trash", begin: "pause", end: "play" };

/** A node whose agent is alive would come back at once, so it cannot be removed. */
export function tasksFor(subject: Subject): Task[] {
  if (subject.service && isOfServers(subject.service)) return [];
  const isKept = !subject.service && agentOf(subject.checks) === "alive";
  const isPaused = maintenance(subject.checks, subject.service?.ID);
  const tasks: Task[] = [{ ...subject, what: isPaused ? "end" : "begin" }];
  return isKept ? tasks : [...tasks, { ...subject, what: "remove" }];
}

export const nameOf = ({ node, service }: Subject): string => service?.ID ?? node;

const hasAgent = ({ checks }: Subject) => agentOf(checks) !== "none";

/** Returns the right that the token lacks for a task, or "". */
export function denialOf(task: Task): string {
  const ofNode = writeDenial("node", task.node);
  if (task.service) {
    // Without an agent, the right to the node is enough to remove anything on it.
    const isRemoval = task.what !== "begin" && !hasAgent(task);
    return isRemoval && !ofNode ? "" : writeDenial("service", task.service.Service);
  }
  const leavesGossip = task.what === "remove" && hasAgent(task) && router.place.datacenter === agent.datacenter;
  return ofNode || (leavesGossip ? writeDenial("operator") : "");
}

const values = (task: Task) => ({
  id: nameOf(task),
  name: task.service?.Service ?? "",
  node: task.node,
  services: task.services ?? 0,
});

export function consequence(task: Task): string {
  if (task.what === "end") return t("endAbout");
  if (task.what === "begin") return t(task.service ? "beginInstance" : "beginNode", values(task));
  if (!task.service) return t("removeNode", values(task));
  return t(hasAgent(task) ? "removeInstance" : "removeEntry", values(task));
}

/** Returns warnings about a removal. */
export async function warningsOf(task: Task): Promise<string[]> {
  if (task.what !== "remove") return [];
  if (!task.service) return hasAgent(task) ? [t("comesBack")] : [];
  const origin = (await originsOf(task.node))[task.service.ID];
  const found = healthOf(task.checks) === "passing" ? [t("isHealthy")] : [];
  return origin?.Source === "file" ? [...found, t("inFile", { detail: origin.Detail })] : found;
}

/** Runs the task and returns the agent's note. */
export async function run(task: Task, reason: string): Promise<string> {
  const query = { node: task.node, service: task.service?.ID };
  const isRemoval = task.what === "remove";
  const { Note } = await send<Api["MaintenanceObject"] | Api["RemovedObject"]>(
    "PUT",
    `/v1/internal/ui/${isRemoval ? "remove" : "maintenance"}`,
    isRemoval ? query : { ...query, enable: String(task.what === "begin"), reason: reason || undefined },
  );
  return Note;
}

/** Returns the tasks as actions for the command palette. */
export function actionsFor(subject: Subject, ask: (task: Task) => void): Action[] {
  return tasksFor(subject).map((task) => ({
    title: `${t(task.what)}: ${nameOf(task)}${task.service ? ` (${task.node})` : ""}`,
    icon: ICONS[task.what],
    run: () => ask(task),
    denial: denialOf(task),
  }));
}
