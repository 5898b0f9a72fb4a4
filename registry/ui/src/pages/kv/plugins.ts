/** The plugins that extend the key/value page. */

import { agent } from "../../lib/agent.svelte";

export const has = (name: "kv"): boolean => agent.keyPlugins.includes(name);
