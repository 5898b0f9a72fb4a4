/** A plugin as `/v1/agent/plugins` reports it. */
export interface Plugin {
  Name: string;
  Version: string;
  Source: string;
  Hooks: string[];
  NeedsRestart: string[];
  Errors: string[];
  ErrorCount: number;
  Calls: number;
  TimeMs: number;
  Outstanding: number;
  /** The effective settings, with secrets hidden. */
  Settings: Record<string, unknown> | null;
  /** Suspended hooks, with the remaining seconds. */
  LeftAlone: Record<string, number>;
}

export type State = "fine" | "failed" | "alone" | "restart";

export function stateOf(plugin: Plugin): State {
  if (Object.keys(plugin.LeftAlone).length) return "alone";
  if (plugin.NeedsRestart.length) return "restart";
  return plugin.ErrorCount ? "failed" : "fine";
}

/** "registry_ui_panels" as "ui panels". */
export const hookName = (hook: string): string => hook.replace(/^registry_/, "").replaceAll("_", " ");
