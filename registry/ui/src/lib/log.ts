/** The engine that keeps the replicated log, and the texts about it. */

import { get } from "./api";
import type { Api } from "./schema";
import { words } from "./words";

export type LogStatus = Api["LogStatusObject"];

/** One server's report about the engine. */
export type Condition = Api["EngineConditionObject"];

/** Returns each warning once: all servers usually have the same ones. */
export function warningsOf(log: LogStatus | null | undefined, servers: readonly { LogEngine?: Condition }[]): string[] {
  return [...new Set([log, ...servers.map((server) => server.LogEngine)].flatMap((each) => each?.Warnings ?? []))];
}

/** Returns what the outage of the engine means for clients. */
export const downAbout = (log: LogStatus): string => logText(log.Waiting ? "waitsAbout" : log.Serving ? "downAbout" : "refusing");

/** Returns undefined on Raft. Works without a leader. */
export async function askEngine(init: RequestInit = {}): Promise<LogStatus | undefined> {
  const { value } = await get<LogStatus>("/v1/operator/log", {}, init);
  return value.Engine === "raft" ? undefined : value;
}

export const logText = words(
  {
    title: "Log engine: {engine}",
    available: "Available",
    unavailable: "Unavailable",
    about: "The engine stores each write and decides which server leads. One voting server is enough.",
    name: "Log",
    epoch: "Epoch {epoch}",
    down: "The log engine {engine} is unavailable",
    downAbout: "Nothing can be written unless a voting server reaches the engine. Stale reads still work.",
    waiting: "Waiting to take over",
    waits: "The server waits to take over its log in {engine}",
    waitsAbout: "Until then it has no data, and nothing can be written.",
    refusing: "This server answers no requests, not even stale reads or DNS.",
    cannotUse: "{name} cannot use the engine:",
    unsafe: "The log engine {engine} is configured unsafely",
    without: "Without the engine",
    host: "Host",
  },
  {
    title: "日志引擎：{engine}",
    available: "可用",
    unavailable: "不可用",
    about: "引擎保存每次写入，并决定由哪台服务器担任领导者。只需一台有投票权的服务器即可运行。",
    name: "日志",
    epoch: "纪元 {epoch}",
    down: "日志引擎 {engine} 不可用",
    downAbout: "只有当有投票权的服务器能连接引擎时才能写入。stale 读取仍然可用。",
    waiting: "等待接管",
    waits: "服务器正在等待接管 {engine} 中的日志",
    waitsAbout: "在此之前它没有数据，也无法写入。",
    refusing: "此服务器不响应任何请求，包括 stale 读取和 DNS。",
    cannotUse: "{name} 无法使用引擎：",
    unsafe: "日志引擎 {engine} 的配置不安全",
    without: "无法使用引擎",
    host: "主机",
  },
);
