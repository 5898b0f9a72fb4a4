<script lang="ts">
  import { moment } from "../../lib/shown";
  import { nameOf } from "../../pages/timeline/entries";
  import Ago from "../Ago.svelte";
  import Notice from "../Notice.svelte";
  import OverrideButtons from "./OverrideButtons.svelte";
  import OverrideDialog from "./OverrideDialog.svelte";
  import { keyOf, titleOf, type Override, type Overrides } from "./overrides.svelte";
  import { t } from "./words";

  /** The overrides that concern a page, drains first, and the dialog for all of its buttons. */
  const { overrides, fits = () => true }: { overrides: Overrides; fits?: (override: Override) => boolean } = $props();

  let count = $state(5);
  const found = $derived((overrides.value ?? []).filter(fits).sort((a, b) => Number(b.Drained) - Number(a.Drained)));

  const settings = ({ Weight, AddTags, RemoveTags, Meta }: Override) => [
    ...(Weight === null ? [] : [`${t("weight")} ${Weight}`]),
    ...AddTags.map((tag) => `+${tag}`),
    ...RemoveTags.map((tag) => `−${tag}`),
    ...Object.entries(Meta).map((pair) => pair.join("=")),
  ];
  const facts = ({ DrainLabel, Reason, ExpiresAt, Author }: Override) =>
    [DrainLabel, Reason, ExpiresAt && t("until", { time: moment(Date.parse(ExpiresAt)) }), nameOf(Author) && t("by", { author: nameOf(Author) })].filter(Boolean);
</script>

{#if overrides.problem}<Notice kind="warn" title={t("unknown")}>{overrides.problem}</Notice>{/if}
{#if found.length}
  <section class="card" aria-label={t("title")}>
    <header><h2>{t("title")}</h2></header>
    <ul>
      {#each found.slice(0, count) as override (keyOf(override))}
        <li class="row">
          <div class="what">
            <p class="row">
              <strong>{titleOf(override)}</strong>
              {#if override.Drained}<span class="pill accent">{t("drained")}</span>{/if}
              {#each settings(override) as text}<span class="pill cut" title={text}>{text}</span>{/each}
            </p>
            <p class="faint small">{[...facts(override), ""].join(" · ")}<Ago at={new Date(override.Time)} /></p>
          </div>
          <div class="row"><OverrideButtons {overrides} target={override} /></div>
        </li>
      {/each}
    </ul>
    {#if found.length > count}<button class="button bare" onclick={() => (count += 25)}>{t("more", { n: found.length - count })}</button>{/if}
  </section>
{/if}
{#if overrides.edited}<OverrideDialog {overrides} />{/if}

<style>
  li { padding: 0.7rem 1rem; }
  li + li { border-top: 1px solid var(--line); }
  .what { flex: 1 1 16rem; min-width: 0; overflow-wrap: anywhere; }
  .bare { width: 100%; }
</style>
