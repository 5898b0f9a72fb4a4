/** The plugins that extend the key/value page. */

import { agent } from "../../lib/agent.svelte";

export const has = (name: "kv" | "appconfig"): boolean => agent.keyPlugins.includes(name);
