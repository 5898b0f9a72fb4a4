<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import { get } from "../../lib/api";
  import { Latest } from "../../lib/connection.svelte";
  import { collator } from "../../lib/shown";
  import Denied from "../../parts/access/Denied.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { isNotable, stateOf, type Plugin, type State } from "./plugin";
  import PluginCard from "./PluginCard.svelte";
  import { t } from "./words";

  const PAUSE_MS = 1500;
  /** Plugins with problems come first, and those that nobody has set up last. */
  const ORDER: State[] = ["alone", "restart", "failed", "fine", "waiting"];

  const plugins = new Latest(async (signal) => {
    const { value } = await get<Plugin[]>("/v1/agent/plugins", {}, { signal });
    return value.sort(
      (a, b) => ORDER.indexOf(stateOf(a)) - ORDER.indexOf(stateOf(b)) || collator.compare(a.Name, b.Name),
    );
  }, PAUSE_MS);

  let showsBuiltIn = $state(false);
  const shown = $derived((plugins.value ?? []).filter((each) => showsBuiltIn || isNotable(each)));
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{agent.node && t("about", { node: agent.node })}</span>
  <label class="row push"><input type="checkbox" bind:checked={showsBuiltIn} />{t("builtIn")}</label>
</div>
<div class="stack">
  <Denied />
  {#each shown as plugin (plugin.Name)}
    <PluginCard {plugin} />
  {:else}
    {#if plugins.value}<Notice icon="plugins" title={t("none")}>{t("noneAbout")}</Notice>{/if}
  {/each}
</div>
