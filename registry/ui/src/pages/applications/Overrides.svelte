<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import Ago from "../../parts/Ago.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import { changeDenial, textOf, type Override, type Proposal } from "./releases";
  import { t } from "./words";

  /** The drift from git: the values of an application that are not in its files. */
  const { app, overrides, propose }: { app: string; overrides: Override[]; propose: (proposal: Proposal) => void } = $props();

  const drop = ({ Name, Profile }: Override) => propose({ app, title: t("dropName", { name: Name }), body: { Unset: [{ Application: app, Profile, Name }] } });
</script>

{#if overrides.length}
  <p class="faint">{t("overridesAbout")}</p>
  <ul class="card" aria-label={t("overrides")}>
    {#each overrides as each}
      <li>
        <div>
          <p><strong class="mono">{each.Name}</strong> <span class="pill">{each.Profile || t("allProfiles")}</span></p>
          <p class="faint small"><Ago at={new Date(each.Time)} />{#each [nameOf(each.Author ?? undefined), each.Message].filter(Boolean) as part}{" · "}{part}{/each}</p>
        </div>
        <dl>
          <dt class="faint">{t("served")}</dt>
          <dd>{#if each.Secret}<em>{t("secret")}</em>{:else}<code>{textOf(each.Value)}</code>{/if}</dd>
          <dt class="faint">{t("inGit")}</dt>
          <dd>{#if each.FileValue === undefined}<em>{t("unset")}</em>{:else}<code>{textOf(each.FileValue)}</code>{/if}</dd>
        </dl>
        <button class="button" aria-label={t("dropName", { name: each.Name })} {@attach guard(changeDenial(app))} onclick={() => drop(each)}>{t("drop")}</button>
      </li>
    {/each}
  </ul>
{:else}
  <Notice title={t("noOverrides")} />
{/if}

<style>
  li { display: flex; flex-wrap: wrap; gap: 0.4rem 1rem; align-items: center; padding: 0.6rem 1rem; overflow-wrap: anywhere; }
  li + li { border-top: 1px solid var(--line); }
  li > div, dl { flex: 1 1 14rem; }
  dl { display: grid; grid-template-columns: auto minmax(0, 1fr); gap: 0 0.75rem; align-items: baseline; }
</style>
