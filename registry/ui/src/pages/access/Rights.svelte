<script lang="ts">
  import { explain, type Explained } from "../../lib/access/rights";
  import { problemText } from "../../lib/refusals";
  import WhatIf from "./WhatIf.svelte";
  import { t } from "./words";

  /** The effective rules of a token or a policy. They load again when `version` changes. */
  const { title, subject, version }: { title: string; subject: Explained; version?: unknown } = $props();

  const explained = $derived((void version, explain(subject)));
</script>

<WhatIf {subject} {version} />
<section class="card">
  <header><h2>{title}</h2></header>
  {#await explained then { Rules, DefaultPolicy }}
    {#if Rules.length}
      <table>
        <thead><tr><th>{t("resource")}</th><th>{t("appliesTo")}</th><th>{t("access")}</th>{#if !subject.Rules}<th>{t("source")}</th>{/if}</tr></thead>
        <tbody>
          {#each Rules as rule}
            <tr>
              <td>{rule.Resource}</td>
              <td>
                {#if rule.Prefix}<span class="faint">{t(rule.Name ? "prefix" : "all")}</span>{:else if !rule.Name}–{/if}
                <code>{rule.Name}</code>
              </td>
              <td><span class="pill" data-access={rule.Access}>{rule.Access}</span></td>
              {#if !subject.Rules}<td class="source faint">{rule.Policy}</td>{/if}
            </tr>
          {/each}
        </tbody>
      </table>
    {/if}
    <p class="inside faint">{t(DefaultPolicy === "allow" ? "defaultAllow" : "defaultDeny")}</p>
  {:catch problem}
    <p class="inside" role="alert">{problemText(problem)}</p>
  {/await}
</section>

<style>
  table { border-bottom: 1px solid var(--line); }
  .source { overflow-wrap: anywhere; }
  .pill { color: var(--accent); background: var(--accent-bg); }
  [data-access="write"] { color: var(--good); background: var(--good-bg); }
  [data-access="deny"] { color: var(--bad); background: var(--bad-bg); }
  @media (max-width: 40rem) { th, td { padding-inline: 0.6rem 0.2rem; } }
</style>
