<script lang="ts">
  import { searchable, textFilter } from "../../lib/filter";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { NO_PROFILE, profileName, profileQuery, profilesOf } from "./fleet";
  import { settingsOf, textOf, type Application, type Report } from "./releases";
  import { t } from "./words";

  /** The merged values of two profiles, side by side. */
  const { app, reports, version }: { app: Application; reports: Report[]; version: string } = $props();

  const SIDES = ["left", "right"] as const;
  const STEP = 200;

  const profiles = $derived([...profilesOf(app, reports).keys()].sort((a, b) => Number(a === NO_PROFILE) - Number(b === NO_PROFILE)));
  const chosen = $derived(SIDES.map((side, at) => router.place.query.get(side) || (profiles[at] ?? profiles[0] ?? NO_PROFILE)));
  const choice = $derived(chosen.join("/"));
  let showsAll = $state(false);
  let limit = $state(STEP);

  const compared = new Reloaded(async () => {
    const asked = choice;
    const sides = await Promise.all(chosen.map(async (each) => new Map((await settingsOf(app.Name, profileQuery(each))).settings)));
    const rows = [...new Set(sides.flatMap((each) => [...each.keys()]))].map((name) => {
      const cells = sides.map((each) => each.get(name));
      const texts = cells.map((each) => (each ? textOf(each.Value) : ""));
      return { name, cells, differs: texts[0] !== texts[1], isSecret: cells.every((each) => each?.Masked), searched: searchable([name, ...texts]) };
    });
    return { value: { asked, rows } };
  });
  $effect(() => {
    void [version, choice];
    compared.reload();
  });

  const rows = $derived(compared.value?.asked === choice ? compared.value.rows : undefined);
  const shown = $derived.by(() => {
    const fits = textFilter();
    return rows?.filter((row) => (showsAll || row.differs || row.isSecret) && fits(row.searched)) ?? [];
  });
</script>

<div class="row controls">
  {#each SIDES as side, at}
    <label>{t(at ? "compare" : "profile")}
      <select value={chosen[at]} onchange={(event) => router.filter(side, event.currentTarget.value)}>
        {#each new Set([...profiles, ...chosen]) as each (each)}<option value={each}>{profileName(each)}</option>{/each}
      </select>
    </label>
  {/each}
  <label class="choice"><input type="checkbox" bind:checked={showsAll} />{t("showEqual")}</label>
  <TextFilter label={t("searchNames")} />
</div>
{#if compared.problem}<Notice kind="bad" title={t("failed")}>{compared.problem}</Notice>{/if}
{#if rows}<p class="faint">{t("differing", { n: rows.filter((row) => row.differs).length, total: rows.length })} {#if rows.some((row) => row.isSecret)}{t("secretsUncompared")}{/if}</p>{/if}
{#if shown.length}
  <div class="card">
    <table>
      <thead><tr><th>{t("name")}</th>{#each chosen as each}<th class="cut">{profileName(each)}</th>{/each}</tr></thead>
      <tbody>
        {#each shown.slice(0, limit) as { name, cells, differs } (name)}
          <tr class={{ faint: !differs }}>
            <td class="mono"><strong>{name}</strong></td>
            {#each cells as cell}
              <td>
                {#if cell && !cell.Masked}<code>{textOf(cell.Value)}</code>{:else}<em>{t(cell ? "secret" : "unset")}</em>{/if}
                <div class="faint small">{cell?.Key}</div>
              </td>
            {/each}
          </tr>
        {/each}
      </tbody>
    </table>
  </div>
  {#if shown.length > limit}<p><button class="button" onclick={() => (limit += STEP)}>{t("showMore", { n: shown.length - limit })}</button></p>{/if}
{/if}

<style>
  .controls { gap: 0.5rem 1.2rem; }
  select { margin-left: 0.3rem; max-width: 14rem; }
  table { table-layout: fixed; }
  th, td { padding-inline: min(1rem, 2vw); overflow-wrap: anywhere; }
</style>
