/** The pages, in the order of the menu. Each is loaded when it is first opened. */

import type { Component } from "svelte";
import { agent } from "../lib/agent.svelte";
import { words } from "../lib/words";
import type { IconName } from "../parts/Icon.svelte";

const t = words(
  {
    overview: "Overview",
    timeline: "Timeline",
    services: "Services",
    nodes: "Nodes",
    applications: "Applications",
    kv: "Key/Value",
    sessions: "Sessions",
    cluster: "Cluster",
    events: "Events",
    plugins: "Plugins",
    access: "Access",
  },
  {
    overview: "概览",
    timeline: "时间线",
    services: "服务",
    nodes: "节点",
    applications: "应用",
    kv: "键值",
    sessions: "会话",
    cluster: "集群",
    events: "事件",
    plugins: "插件",
    access: "访问控制",
  },
);

export type Filtered = "service" | "node" | "key" | "session" | "event";

export interface Page {
  id: string;
  title: string;
  icon: IconName;
  /** The resources whose rules filter the page. */
  reads?: Filtered[];
  /** Whether the page needs all of `reads`, as an instance needs its service and its node. */
  needsAll?: boolean;
  /** The component receives the rest of the path as `name`, which may be "". */
  load: () => Promise<{ default: Component<any> }>;
}

const all = (): Page[] => [
  { id: "overview", title: t("overview"), icon: "overview", reads: ["service", "node", "key"], load: () => import("./overview/Overview.svelte") },
  { id: "timeline", title: t("timeline"), icon: "history", reads: ["service", "node", "key"], load: () => import("./timeline/Timeline.svelte") },
  { id: "services", title: t("services"), icon: "services", reads: ["service", "node"], needsAll: true, load: () => import("./services/Services.svelte") },
  { id: "nodes", title: t("nodes"), icon: "nodes", reads: ["node"], load: () => import("./nodes/Nodes.svelte") },
  { id: "applications", title: t("applications"), icon: "applications", reads: ["key"], load: () => import("./applications/Applications.svelte") },
  { id: "kv", title: t("kv"), icon: "kv", reads: ["key"], load: () => import("./kv/KeyValue.svelte") },
  { id: "sessions", title: t("sessions"), icon: "sessions", reads: ["session"], load: () => import("./sessions/Sessions.svelte") },
  { id: "cluster", title: t("cluster"), icon: "cluster", load: () => import("./cluster/Cluster.svelte") },
  { id: "events", title: t("events"), icon: "events", reads: ["event"], load: () => import("./events/Events.svelte") },
  { id: "plugins", title: t("plugins"), icon: "plugins", load: () => import("./plugins/Plugins.svelte") },
  { id: "access", title: t("access"), icon: "shield", load: () => import("./access/Access.svelte") },
];

const isOff = (id: string): boolean =>
  (id === "access" && agent.accessControl === "off") || (id === "applications" && !agent.keyPlugins.includes("appconfig"));

export const pages = (): Page[] => all().filter(({ id }) => !isOff(id));
