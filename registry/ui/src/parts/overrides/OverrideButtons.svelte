<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import Icon from "../Icon.svelte";
  import { denialOf, type Overrides, type Target } from "./overrides.svelte";
  import { t } from "./words";

  const { overrides, target }: { overrides: Overrides; target: Target } = $props();

  const isDrained = $derived(overrides.of(target)?.Drained);
</script>

{#if overrides.value !== null}
  <button class="button" {@attach guard(denialOf(target))} onclick={() => overrides.edit(target, { Drained: !isDrained, Reason: "" })}>
    <Icon name={isDrained ? "upload" : "download"} size={16} />{t(isDrained ? "undrain" : "drain")}
  </button>
  <button class="button" {@attach guard(denialOf(target))} onclick={() => overrides.edit(target)}><Icon name="edit" size={16} />{t("override")}</button>
{/if}
