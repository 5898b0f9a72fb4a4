<script lang="ts">
  import { searchable } from "../../lib/filter";
  import { grouped } from "../../lib/groups";
  import { inOwnWords } from "../../lib/refusals";
  import Notice from "../../parts/Notice.svelte";
  import { textOf, type Change, type Difference } from "./releases";
  import { t } from "./words";

  /** The changed overrides, secrets and files, and the changed names by application and profile. */
  const { difference }: { difference: Difference } = $props();

  const STEP = 100;
  const SEARCH_MIN = 20;
  const SIGNS = { added: "+", changed: "~", removed: "−" };

  let limit = $state(STEP);
  let wanted = $state("");

  const shownValue = (value: unknown) => (value === undefined ? t("secret") : textOf(value));
  const placeOf = ({ Application, Path, Profile }: Change) => `${Application || Path} · ${Profile}`;
  const fitting = $derived(difference.Changes.filter((each) => searchable([placeOf(each), each.Name]).includes(wanted.toLowerCase())));
  /** The first changes of each profile, so that a long list hides no other. */
  const shown = $derived.by(() => {
    const ranked = [...grouped(fitting, placeOf).values()].flatMap((own) => [...own.entries()]);
    return ranked.sort(([a], [b]) => a - b).slice(0, limit).map(([, change]) => change);
  });
  const files = $derived(difference.Files.filter((each) => each.Action && searchable([each.Path]).includes(wanted.toLowerCase())));
  /** A changed input may matter to a combination of profiles that is not listed. */
  const isSame = $derived(!difference.Changes.length && !difference.Files.some((each) => each.Action) && difference.Overrides.every((each) => each.Action === "kept"));
  const left = $derived(Math.max(0, fitting.length - limit) + Math.max(0, files.length - limit));
</script>

{#each difference.Warnings as warning}<Notice kind="warn" title={inOwnWords(warning)} />{/each}
{#each difference.Overrides.filter((each) => each.Action !== "kept") as { Application, Profile, Name, Value, Action }}
  {const sentence = $derived(Value !== undefined ? Action : Action === "set" ? "secretSet" : Action === "hides" ? "secretHides" : "secretDropped")}
  <p>{t(sentence, { name: Name, override: `${Name}=${textOf(Value)}`, place: `${Application} (${Profile})` })}</p>
{/each}
{#if difference.Changes.length >= SEARCH_MIN}
  <p class="row"><span class="faint">{t("changes", { n: fitting.length })}</span><input class="push" type="search" bind:value={wanted} placeholder={t("searchChanges")} aria-label={t("searchChanges")} /></p>
{/if}
{#each grouped(shown, placeOf) as [place, changes] (place)}
  <section class="card">
    <header><h3>{place}</h3></header>
    <ul class="mono">
      {#each changes as { Name, Action, Old, New }}
        <li>
          <span><span class="faint" aria-hidden="true">{SIGNS[Action]}</span> <span class="hidden-text">{t(Action)}</span>{Name}</span>
          <span>
            {#if Action !== "added"}<del>{shownValue(Old)}</del>{/if}
            {#if Action === "changed"}<span class="faint">→</span>{/if}
            {#if Action !== "removed"}<ins>{shownValue(New)}</ins>{/if}
          </span>
        </li>
      {/each}
    </ul>
  </section>
{/each}
{#if files.length}
  <section class="card">
    <header><h3>{t("files")}</h3></header>
    <ul class="mono">
      {#each files.slice(0, limit) as { Path, Action, Meaning }}<li><span>{Path}</span><span class="faint">{Action && t(Action)}{Meaning && ` (${Meaning})`}</span></li>{/each}
    </ul>
  </section>
{/if}
{#if left}<p><button class="button" onclick={() => (limit += STEP)}>{t("showMore", { n: left })}</button></p>{/if}
{#if difference.More}<p class="faint">{t("incomplete")}</p>{:else if isSame}<p class="faint">{t("same")}</p>{/if}

<style>
  p { overflow-wrap: anywhere; }
  input { width: min(20rem, 100%); }
  .card > header { padding: 0.45rem 0.9rem; }
  h3 { font-size: 0.95em; overflow-wrap: anywhere; }
  ul { padding: 0.35rem 0; }
  li { position: relative; display: grid; grid-template-columns: minmax(0, 1fr) minmax(0, 2fr); gap: 0.1rem 1rem; padding: 0.25rem 0.9rem; }
  del, ins { padding: 0.1rem 0.35rem; border-radius: 4px; text-decoration: none; box-decoration-break: clone; }
  del { color: var(--bad); background: var(--bad-bg); }
  ins { color: var(--good); background: var(--good-bg); }
  @media (max-width: 40rem) {
    li { grid-template-columns: minmax(0, 1fr); }
  }
</style>
