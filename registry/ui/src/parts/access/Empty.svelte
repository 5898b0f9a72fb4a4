<script lang="ts">
  import type { Snippet } from "svelte";
  import { mayHide } from "../../lib/access/rights";
  import Notice from "../Notice.svelte";
  import { t } from "./words";

  /** The resources whose rules filter each list. */
  const READS = { service: ["service", "node"], node: ["node"], key: ["key"], application: ["key"], session: ["session"], event: ["event"] };

  /** Stands for an empty list. `children` say that nothing exists, which only a token that reads everything can know. */
  const { of, children }: { of: keyof typeof READS; children: Snippet } = $props();

  const things = $derived(t(of));
</script>

{#if mayHide(...READS[of])}
  <Notice icon="eye" title={t("noneVisible", { things })}>{t("noneVisibleAbout", { things })}</Notice>
{:else}
  {@render children()}
{/if}
