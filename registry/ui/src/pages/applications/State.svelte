<script lang="ts">
  import type { Release } from "./releases";
  import { t } from "./words";

  const { release, isServed }: { release: Release; isServed: boolean } = $props();
</script>

<span class="row">
  {#if release.RollbackOf}<span class="pill">{t("rollbackOf", { number: String(release.RollbackOf) })}</span>{/if}
  {#if release.State !== "applied"}<span class={["pill", { accent: release.State === "running", bad: release.State === "aborted" }]}>{t(release.State)}</span>{/if}
  {#if release.Purged}<span class="pill">{t("purged")}</span>{/if}
  {#if isServed}<span class="pill good">{t("current")}</span>{/if}
</span>

<style>
  .row { justify-content: end; gap: 0.2rem 0.5rem; }
  @media (max-width: 40rem) {
    .row { flex-direction: column; align-items: end; }
  }
</style>
