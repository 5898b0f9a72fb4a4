<script lang="ts">
  import Ago from "../Ago.svelte";
  import { t as catalogText } from "../catalog/words";
  import SteeringButtons from "./SteeringButtons.svelte";
  import { factsOf, keyOf, maintCommand, titleOf, type Row, type Steering } from "./steering.svelte";
  import { t } from "./words";

  const { steering, title, rows }: { steering: Steering; title: string; rows: Row[] } = $props();

  let count = $state(5);
</script>

{#if rows.length}
  <section class="card" aria-label={title}>
    <header><h2>{title}</h2></header>
    <ul>
      {#each rows.slice(0, count) as row (row.Kind + keyOf(row))}
        <li class="row">
          <div class="what">
            <p class="row">
              <strong>{titleOf(row)}</strong>
              {#if row.Kind === "weight"}
                <span class="pill">{t("weight")} {row.Weight}</span>
              {:else}
                <span class="pill accent">{row.Kind === "drain" ? t("drained") : catalogText("maintenance")}</span>
              {/if}
            </p>
            {#if row.Kind === "maintenance"}
              <p class="faint small">{row.Reason}</p>
              <p class="faint small">{t("endOn", { node: row.Node })} <code>{maintCommand(row)}</code></p>
            {:else}
              <p class="faint small">{[...factsOf(row), ""].join(" · ")}<Ago at={new Date(row.Time)} /></p>
            {/if}
          </div>
          {#if row.Kind !== "maintenance"}<div class="row"><SteeringButtons {steering} target={row} only={row.Kind} /></div>{/if}
        </li>
      {/each}
    </ul>
    {#if rows.length > count}<button class="button bare" onclick={() => (count += 25)}>{t("more", { n: rows.length - count })}</button>{/if}
  </section>
{/if}

<style>
  li { padding: 0.7rem 1rem; }
  li + li { border-top: 1px solid var(--line); }
  .what { flex: 1 1 16rem; min-width: 0; overflow-wrap: anywhere; }
  .bare { width: 100%; }
</style>
