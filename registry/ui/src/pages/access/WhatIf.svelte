<script lang="ts">
  import { reasonOf } from "../../lib/access/denials";
  import { explain, type Explained, type Explanation } from "../../lib/access/rights";
  import { problemText } from "../../lib/refusals";
  import { t } from "./words";

  /** Asks the server how it would decide one request. */
  const { subject, version }: { subject: Explained; version?: unknown } = $props();

  const NAMED = ["key", "service", "node", "session", "event", "query", "agent"];
  const UNNAMED = ["operator", "keyring", "acl", "mesh"];

  let Resource = $state("key");
  let Access = $state("read");
  let name = $state("");
  let answer = $state.raw<Promise<Explanation>>();

  const levels = $derived(Resource === "key" ? ["read", "list", "write", "write-tree", "read-secret"] : ["read", "write"]);
  const need = $derived({ Resource, Access, Name: NAMED.includes(Resource) ? name : "" });

  // An answer must not stay next to another question.
  $effect(() => {
    void [need, subject.Rules, version];
    answer = undefined;
  });

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    answer = explain(subject, [need]);
  }
</script>

<section class="card">
  <header><h2>{t("whatIf")}</h2><span class="faint small">{t("whatIfAbout")}</span></header>
  <div class="inside">
    <form class="row" aria-label={t("whatIf")} {onsubmit}>
      <label class="field">{t("resource")}
        <select bind:value={Resource} onchange={() => (Access = "read")}>{#each [...NAMED, ...UNNAMED] as each}<option>{each}</option>{/each}</select>
      </label>
      <label class="field name">{t("name")}<input class="mono" disabled={UNNAMED.includes(Resource)} autocomplete="off" autocapitalize="off" spellcheck="false" bind:value={name} /></label>
      <label class="field">{t("access")}<select bind:value={Access}>{#each levels as each (each)}<option>{each}</option>{/each}</select></label>
      <button class="button">{t("check")}</button>
    </form>
    <div role="status">
      {#await answer then found}
        {#each found?.Decisions ?? [] as decision}
          <p class={{ allowed: decision.Allowed }}><strong>{t(decision.Allowed ? "allowed" : "denied")}</strong> {reasonOf(decision)}</p>
        {/each}
      {:catch problem}
        <p>{problemText(problem)}</p>
      {/await}
    </div>
  </div>
</section>

<style>
  form { align-items: end; }
  .name { flex: 1 1 11rem; }
  input:disabled { background: var(--hover); border-color: var(--line); }
  p { margin-top: 0.75rem; padding: 0.55rem 0.8rem; border-radius: 7px; overflow-wrap: anywhere; color: var(--bad); background: var(--bad-bg); }
  .allowed { color: var(--good); background: var(--good-bg); }
  strong { margin-right: 0.4rem; }
</style>
