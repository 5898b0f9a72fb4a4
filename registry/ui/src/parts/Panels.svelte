<script lang="ts">
  import { address, get } from "../lib/api";
  import type { Api } from "../lib/schema";
  import { theme } from "../lib/theme";
  import { words } from "../lib/words";
  import PanelFrame from "./PanelFrame.svelte";

  /** The panels that plugins add to a page, each in a sandboxed frame. */
  const { page, subject = "", plugin }: {
    page: "overview" | "node" | "service" | "key";
    /** The name of the node, service or key. */
    subject?: string;
    /** Only panels of this plugin. */
    plugin?: string;
  } = $props();

  type Panel = Api["PanelObject"];

  const t = words({ by: "by {plugin}" }, { by: "来自 {plugin}" });

  let all = $state.raw<Panel[]>([]);
  get<Panel[]>("/v1/internal/ui/panels").then(({ value }) => (all = value), () => {});

  /** A frame sees only the system's theme, so pass the user's choice. */
  const chosen = $derived(theme() === "system" ? undefined : theme());
  const panels = $derived(all.filter((each) => each.Page === page && (!plugin || each.Plugin === plugin)));
</script>

{#if panels.length}
  <div class="panels">
    {#each panels as panel (panel.Path)}
      <section class="card">
        <header>
          <h2>{panel.Title}</h2>
          {#if !plugin}<span class="faint small push">{t("by", { plugin: panel.Plugin })}</span>{/if}
        </header>
        <PanelFrame url={address(panel.Path, { subject: subject || undefined, theme: chosen })} title={panel.Title} height={panel.HeightPx} />
      </section>
    {/each}
  </div>
{/if}

<style>
  .panels { display: grid; gap: 1rem; grid-template-columns: repeat(auto-fit, minmax(min(100%, 22rem), 1fr)); }
  section { overflow: hidden; }
</style>
