import type { Api } from "../../lib/schema";

/** A plugin as `/v1/agent/plugins` reports it. */
export type Plugin = Api["PluginObject"];

export type State = "fine" | "failed" | "alone" | "restart" | "waiting";

export const errorsOf = (plugin: Plugin): number => plugin.ErrorCount + (plugin.CheckErrorCount ?? 0);

export function stateOf(plugin: Plugin): State {
  if (Object.keys(plugin.LeftAlone).length) return "alone";
  if (plugin.NeedsRestart.length) return "restart";
  if (errorsOf(plugin)) return "failed";
  return plugin.Configured ? "fine" : "waiting";
}

/** A built-in plugin is shown only on request, unless it has a problem. */
export const isNotable = (plugin: Plugin): boolean => plugin.Source !== "builtin" || stateOf(plugin) !== "fine";

/** "registry_ui_panels" as "ui panels". */
export const hookName = (hook: string): string => hook.replace(/^registry_/, "").replaceAll("_", " ");
