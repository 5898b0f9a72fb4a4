<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import Icon from "../Icon.svelte";
  import { denialOf, type Overrides, type Target } from "./overrides.svelte";
  import { t } from "./words";

  const { overrides, target }: { overrides: Overrides; target: Target } = $props();

  const present = $derived(overrides.of(target));
  /** The drain of a program can be ended, or taken over so that the program cannot end it. */
  const choices = $derived(present?.DrainLabel ? [true, false] : [!present?.Drained]);
</script>

{#if overrides.value !== null}
  {#each choices as Drained}
    <button class="button" {@attach guard(denialOf(target))} onclick={() => overrides.edit(target, { Drained, DrainLabel: "", Reason: "" })}>
      <Icon name={Drained ? "download" : "upload"} size={16} />{t(Drained ? "drain" : "undrain")}
    </button>
  {/each}
  <button class="button" {@attach guard(denialOf(target))} onclick={() => overrides.edit(target)}><Icon name="edit" size={16} />{t("override")}</button>
{/if}
