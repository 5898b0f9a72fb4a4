/** Lists all problems, most urgent first, each with a link to its page. */

import { grouped } from "../../lib/groups";
import { worst } from "../../lib/health";
import { downAbout, logText, warningsOf } from "../../lib/log";
import { router } from "../../lib/router.svelte";
import { collator } from "../../lib/shown";
import type { IconName } from "../../parts/Icon.svelte";
import type { Check, Now } from "./state.svelte";
import { t } from "./words";

export interface Trouble {
  id: string;
  tone: "critical" | "warning";
  icon: IconName;
  title: string;
  about: string;
  address: string;
  lines: { id: string; name: string; text: string; index: number }[];
}

/** The check that tells whether a node's agent answers. */
const ALIVE = "serfHealth";

const MINUTE_MS = 60_000;
const DAY_MS = 24 * 60 * MINUTE_MS;

export function troubles(now: Now): Trouble[] {
  const checks = [...now.failing.values()].flat();
  const isGone = (check: Check) => check.CheckID === ALIVE && check.Status === "critical";
  const servers = fromServers(now);
  const isNamed = (check: Check) => servers.some((trouble) => trouble.title === check.Node);
  const expiries = certificates(now);
  return [
    ...expiries.filter((each) => each.tone === "critical"),
    ...servers,
    ...checks.filter((check) => isGone(check) && !isNamed(check)).map(goneNode),
    ...fromChecks(checks.filter((check) => !isGone(check))),
    ...expiries.filter((each) => each.tone === "warning"),
    ...unsafeEngine(now),
    ...flapping(now),
    ...waiting(now),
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
    .filter((server) => !server.Healthy)
    .map((server) => ({
      ...base,
      id: `server:${server.ID}`,
      title: server.Name,
      about: server.LogEngine?.Problem ? logText("without") : t("server"),
      lines: [plainLine(server.LogEngine?.Problem || contact(server.LastContact))],
    }));
}

function unsafeEngine({ servers, log }: Now): Trouble[] {
  const lines = warningsOf(log, Object.values(servers?.Servers ?? {})).map(plainLine);
  if (!log || !lines.length) return [];
  const title = logText("unsafe", { engine: log.Engine });
  return [{ id: "engine-set-up", tone: "warning", icon: "cluster", title, about: "", address: router.to("cluster"), lines }];
}

const plainLine = (text: string) => ({ id: text, name: "", text, index: 0 });

const contact = (duration: string): string =>
  duration.startsWith("-") ? t("serverNever") : t("serverAbout", { contact: duration });

function goneNode(check: Check): Trouble {
  return {
    id: `node:${check.Node}`,
    tone: "critical",
    icon: "nodes",
    title: check.Node,
    about: t("gone"),
    address: router.to("nodes", check.Node),
    lines: [line(check, "")],
  };
}

function fromChecks(checks: Check[]): Trouble[] {
  const groups = grouped(checks, (check) =>
    check.ServiceName ? `services/${check.ServiceName}` : `nodes/${check.Node}`,
  );
  const found = [...groups.values()].map((group): Trouble => {
    const { ServiceName: service, Node: node } = group[0]!;
    group.sort((a, b) => Number(b.Status === "critical") - Number(a.Status === "critical") || b.ModifyIndex - a.ModifyIndex);
    return {
      id: service ? `service:${service}` : `checks:${node}`,
      tone: worst(group.map((each) => each.Status)) as "critical" | "warning",
      icon: service ? "services" : "nodes",
      title: service || node,
      about: t("failing", { n: group.length }),
      address: service ? router.to("services", service) : router.to("nodes", node),
      lines: group.map((check) => line(check, service ? check.Node : check.Name)),
    };
  });
  return found.sort(
    (a, b) => Number(b.tone === "critical") - Number(a.tone === "critical") || collator.compare(a.title, b.title),
  );
}

function line(check: Check, name: string): Trouble["lines"][number] {
  const first = check.Output.split("\n").find((text) => text.trim());
  const id = `${check.Node}/${check.CheckID}`;
  return { id, name, text: first?.trim() ?? t("noOutput"), index: check.ModifyIndex };
}

/** One problem for each date, because many agents share an authority. */
function certificates({ expiries }: Now): Trouble[] {
  return [...grouped(expiries, (each) => `certificate:${each.IsAuthority}:${each.AtS}`)].map(([id, group]) => {
    const { Node: node, IsAuthority: isAuthority, AtS: atS } = group[0]!;
    const leftMs = atS * 1000 - Date.now();
    const days = Math.round(leftMs / DAY_MS);
    const text = t("expiryAbout", { date: `${new Date(atS * 1000).toISOString().slice(0, 16).replace("T", " ")} UTC` });
    return {
      id,
      tone: leftMs > 0 ? "warning" : "critical",
      icon: "warning",
      title: t(isAuthority ? "authority" : "certificate"),
      about: leftMs <= 0 ? t("expired") : days ? t("expires", { n: days }) : t("expiresToday"),
      address: router.to("nodes", node),
      lines: group.map((each) => ({ id: each.Node, name: each.Node, text, index: 0 })),
    };
  });
}

function flapping({ noticed }: Now): Trouble[] {
  return (noticed?.Flapping ?? []).map((each) => {
    const minutes = Math.max(1, Math.round((Date.now() - each.SinceMs) / MINUTE_MS));
    return {
      id: `flapping:${each.Node}/${each.CheckID}`,
      tone: "warning",
      icon: "pulse",
      title: each.ServiceName || each.Node,
      about: t("flapping"),
      address: each.ServiceName ? router.to("services", each.ServiceName) : router.to("nodes", each.Node),
      lines: [{ id: "", name: each.Name, text: t("flappingAbout", { n: each.Changes, minutes }), index: 0 }],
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
    lines: [{ id: "", name: "", text: t("restartAbout"), index: 0 }],
  }));
}
