import type { Api } from "../../lib/schema";

/** A plugin as `/v1/agent/plugins` reports it. */
export type Plugin = Api["PluginObject"];

export type State = "fine" | "failed" | "alone" | "restart";

export function stateOf(plugin: Plugin): State {
  if (Object.keys(plugin.LeftAlone).length) return "alone";
  if (plugin.NeedsRestart.length) return "restart";
  return plugin.ErrorCount ? "failed" : "fine";
}

/** "registry_ui_panels" as "ui panels". */
export const hookName = (hook: string): string => hook.replace(/^registry_/, "").replaceAll("_", " ");
