/** Lists problems, most urgent first, and recoveries, each with a link to its page. */

import type { CheckState, FailureGroup, ServiceState, Triage } from "../../lib/capacity";
import { GOSSIP_CHECK } from "../../lib/catalog";
import { grouped } from "../../lib/groups";
import { downAbout, logText, warningsOf } from "../../lib/log";
import { router } from "../../lib/router.svelte";
import { duration } from "../../lib/shown";
import { t as catalogText } from "../../parts/catalog/words";
import type { IconName } from "../../parts/Icon.svelte";
import { isFailing, type Now } from "./state.svelte";
import { t } from "./words";

export interface Trouble {
  id: string;
  tone: "critical" | "warning" | "maintenance" | "passing";
  icon: IconName;
  title: string;
  about: string;
  address: string;
  /** Further facts, after `about`. */
  notes?: string[];
  /** The last change of its status. */
  since?: string | null | undefined;
  lines: { id: string; name: string; text: string }[];
  /** What to do. With it, the lines are shown in full. */
  remedy?: string;
}

export function troubles(now: Now): Trouble[] {
  const servers = fromServers(now);
  const failures = now.triage.value ? failuresOf(now.triage.value) : [];
  // A failed server has one row, which also lists the services that it ran.
  const isNodeOf = (server: Trouble, failure: Trouble) => failure.id === `node:${server.title}`;
  for (const server of servers) server.lines.push(...(failures.find((failure) => isNodeOf(server, failure))?.lines ?? []));
  const findings = fromFindings(now, servers.length > 0);
  return [
    ...findings.filter((each) => each.tone === "critical"),
    ...servers,
    ...differences(now),
    ...failures.filter((failure) => !servers.some((server) => isNodeOf(server, failure))),
    ...(servers.length ? [] : unknownHealth(now)),
    ...findings.filter((each) => each.tone === "warning"),
    ...unsafeEngine(now),
    ...waiting(now),
  ];
}

/** One row for each group of failures, in the order and with the severity that the server has given it. */
export function failuresOf({ Failures, FailingServices }: Triage): Trouble[] {
  const states = new Map(FailingServices.map((each) => [each.Name, each]));
  return Failures.map((failure) => ({
    ...describe(failure, states.get(failure.Name)),
    id: `${failure.Kind}:${failure.Name}`,
    tone: failure.Severity as Trouble["tone"],
    since: failure.Since,
  }));
}

function describe(failure: FailureGroup, service: ServiceState | undefined): Omit<Trouble, "id" | "tone"> {
  const { Kind, Name, Check, Instance, Services } = failure;
  const harm = Services.map((each) => ({ id: `service:${each.Name}`, name: each.Name, text: each.Lost || Kind === "service" ? capacity(each) : "" }));
  const notes = harm.length ? [t("affected", { n: harm.length })] : [];
  if (Kind === "zone") {
    const isDrained = Check.Status === "maintenance";
    const address = router.to("nodes", "", isDrained ? {} : { health: "critical" });
    const about = isDrained ? t("drained") : t("nodesDown", { n: failure.NodeCount });
    const nodes = { id: "", name: Check.Name, text: failure.Nodes.join(", ") + (failure.NodeCount > failure.Nodes.length ? ", …" : "") };
    return { icon: "nodes", title: t("zone", { name: Name }), about, address, notes, lines: [nodes, ...harm] };
  }
  if (Kind === "node") {
    const node = ofNode(Check);
    return { ...node, notes: [...(node.notes ?? []), ...notes], lines: [...node.lines, ...harm] };
  }
  const place = Check.CheckID === `lease:${Instance}` ? [Instance] : [Instance !== Name && Instance, Check.Node];
  const example = { ...line(Check), name: place.filter(Boolean).join(" · ") };
  const address = router.to("services", Name);
  return { icon: "services", title: Name, about: harm[0]?.text ?? "", address, notes: service ? notesOf(service) : [], lines: [example] };
}

const capacity = ({ Healthy, Instances }: Pick<ServiceState, "Healthy" | "Instances">) => catalogText("capacity", { healthy: Healthy, n: Instances });

const notesOf = (service: ServiceState): string[] => [
  ...(service.Warning ? [t("withWarning", { n: service.Warning })] : []),
  ...(service.Maintenance ? [t("outOfService", { n: service.Maintenance })] : []),
  ...(service.Flapping ? [catalogText("flapping")] : []),
];

/** The id of a check usually names its instance. */
const placeOf = ({ CheckID, Node, IsOfNode }: CheckState) => (IsOfNode ? Node : `${CheckID.replace(/^(service|lease):/, "")} · ${Node}`);

export function recovered({ RecoveredNodes, RecoveredServices }: Triage): Trouble[] {
  const withRecovery = (trouble: Trouble, check: CheckState): Trouble => ({
    ...trouble,
    tone: "passing",
    since: check.Since,
    lines: [{ id: "", name: trouble.icon === "nodes" ? check.Name : placeOf(check), text: catalogText("downtime", { time: duration(check.DowntimeS ?? 0) }) }],
  });
  return [
    ...RecoveredServices.map((each) => withRecovery(ofService(each), each.Recovery!)),
    ...RecoveredNodes.map((each) => withRecovery(ofNode(each), each)),
  ];
}

function fromServers({ servers, outage, log }: Now): Trouble[] {
  const base = { tone: "critical", icon: "cluster", address: router.to("cluster"), lines: [] } as const;
  if (log && !log.Available) {
    const lines = [log.Problem, downAbout(log)].map(plainLine);
    return [{ ...base, id: "engine", title: logText(log.Waiting ? "waits" : "down", { engine: log.Engine }), about: "", lines }];
  }
  if (outage || (servers && !servers.Leader)) {
    const about = log === null ? outage : log ? logText("downAbout") : t("noLeaderAbout");
    return [{ ...base, id: "leader", title: t("noLeader"), about, lines: [] }];
  }
  return Object.values(servers?.Servers ?? {})
    .filter(isFailing)
    .map((server) => ({
      ...base,
      id: `server:${server.ID}`,
      title: server.Name,
      about: server.LogEngine?.Problem ? logText("without") : t("server"),
      lines: [plainLine(server.LogEngine?.Problem || contact(server.LastContact))],
    }));
}

function differences({ differing }: Now): Trouble[] {
  return differing.map((server) => ({
    id: `differs:${server.ID}`,
    tone: "critical",
    icon: "cluster",
    title: server.Name,
    about: t(server.HasMajority ? "outvoted" : "differs"),
    address: router.to("cluster"),
    lines: [t("differsIn", { n: server.Tables.length, tables: server.Tables.join(", ") }), t("differsAbout")].map(plainLine),
  }));
}

function unsafeEngine({ servers, log }: Now): Trouble[] {
  const lines = warningsOf(log, Object.values(servers?.Servers ?? {})).map(plainLine);
  if (!log || !lines.length) return [];
  const title = logText("unsafe", { engine: log.Engine });
  return [{ id: "engine-set-up", tone: "warning", icon: "cluster", title, about: "", address: router.to("cluster"), lines }];
}

const plainLine = (text: string) => ({ id: text, name: "", text });

const contact = (duration: string): string =>
  duration.startsWith("-") ? t("serverNever") : t("serverAbout", { contact: duration });

const isGone = (check: CheckState) => check.CheckID === GOSSIP_CHECK && check.Status === "critical";

function ofNode(check: CheckState): Trouble {
  const isFailing = check.Status === "critical" || check.Status === "warning";
  return {
    id: `node:${check.Node}`,
    tone: check.Status as Trouble["tone"],
    icon: "nodes",
    title: check.Node,
    about: isGone(check) ? t("gone") : isFailing ? t("failingNode") : t(check.Status === "maintenance" ? "plannedNode" : "node"),
    notes: check.Flapping ? [catalogText("flapping")] : [],
    since: check.Since,
    address: router.to("nodes", check.Node),
    lines: isGone(check) ? [] : [{ ...line(check), name: check.Status === "maintenance" ? "" : check.Name }],
  };
}

function ofService(service: ServiceState): Trouble {
  return {
    id: `service:${service.Name}`,
    tone: service.Status as Trouble["tone"],
    icon: "services",
    title: service.Name,
    about: capacity(service),
    notes: notesOf(service),
    since: service.Since,
    address: router.to("services", service.Name),
    lines: service.Cause ? [line(service.Cause)] : [],
  };
}

function line(check: CheckState): Trouble["lines"][number] {
  const first = check.Output.split("\n").find((text) => text.trim());
  return { id: "", name: check.Node, text: isGone(check) ? t("gone") : (first?.trim() ?? (check.IsOfNode ? t("noOutput") : `${check.Name}: ${t("noOutput")}`)) };
}

/** The page must not look calm only because it cannot read the checks. */
function unknownHealth({ triage, findings }: Now): Trouble[] {
  const problem = triage.problem || findings.problem;
  if (!problem) return [];
  const lines = [plainLine(problem)];
  return [{ id: "unknown", tone: "warning", icon: "warning", title: t("unknown"), about: "", address: router.to("services"), lines }];
}

/** The checks whose findings only repeat the row of a failed server. */
const OF_SERVERS = ["servers", "log-engine"];

/** One problem for each check and remedy, because many agents may share it. */
function fromFindings({ findings }: Now, namesServers: boolean): Trouble[] {
  const problems = (findings.value ?? []).filter((each) => each.Severity !== "note");
  const shown = problems.filter((each) => !(namesServers && OF_SERVERS.includes(each.Check)));
  return [...grouped(shown, (each) => `finding:${each.Check}:${each.Severity}:${each.Remedy}`)].map(([id, group]) => {
    const { Check, Severity, Node, Service, Remedy } = group[0]!;
    return {
      id,
      tone: Severity === "critical" ? "critical" : "warning",
      icon: "warning",
      title: Check,
      about: t(`${Severity as Exclude<typeof Severity, "note">}Finding`),
      address: Service ? router.to("services", Service) : Node ? router.to("nodes", Node) : router.to("cluster"),
      lines: [...new Set(group.map((each) => each.Text))].map(plainLine),
      remedy: Remedy,
    };
  });
}

function waiting({ noticed }: Now): Trouble[] {
  return (noticed?.WaitsForRestart ?? []).map((key) => ({
    id: `restart:${key}`,
    tone: "warning",
    icon: "restart",
    title: key,
    about: t("restart"),
    address: router.to("kv", `${key}/edit`),
    lines: [{ id: "", name: "", text: t("restartAbout") }],
  }));
}
