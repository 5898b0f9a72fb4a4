<script lang="ts">
  import { onDestroy, type Snippet } from "svelte";
  import { identity } from "../../lib/access/identity.svelte";
  import { oidc } from "../../lib/access/oidc.svelte";
  import { loadRights, ownRights, readable } from "../../lib/access/rights";
  import { continueAnonymously } from "../../lib/access/session";
  import { agent } from "../../lib/agent.svelte";
  import { arrive } from "../../lib/arrival";
  import { router } from "../../lib/router.svelte";
  import { language } from "../../lib/words";
  import type { Filtered, Page } from "../../pages";
  import Icon from "../Icon.svelte";
  import Notice from "../Notice.svelte";
  import SignIn from "./SignIn.svelte";
  import { t } from "./words";

  /** Says what access control hides from a page. The API shortens lists without saying so. */
  const { page, children }: { page: Page; children: Snippet } = $props();

  /** If no server answers, the rights do not arrive, and the page itself must report the outage. */
  const WAIT_MS = 1000;

  const { token, isRevoked, drafts } = identity();
  void loadRights();

  let isWaiting = $state(agent.accessControl === "enforce");
  const timer = setTimeout(() => (isWaiting = false), WAIT_MS);
  onDestroy(() => clearTimeout(timer));

  const reads = $derived(page.reads ?? []);
  const filtered = $derived(reads.filter((each) => readable(each) === "some"));
  const missing = $derived(reads.filter((each) => readable(each) === "none"));
  const isClosed = $derived(missing.length > 0 && (page.needsAll || missing.length === reads.length));
  const listed = (texts: string[], isChoice = false) =>
    new Intl.ListFormat(language, { type: isChoice ? "disjunction" : "conjunction" }).format(texts);
  const rights = $derived(listed(missing.map((each) => `${each}:read`), !page.needsAll));
  const things = (resources: Filtered[], isChoice = false) => ({ things: listed(resources.map((each) => t(each)), isChoice) });
</script>

{#if agent.accessControl === "observe" || ownRights()?.Mode === "observe"}
  <div class="above"><Notice kind="warn" icon="eye" title={t("observe")}>{t("observeAbout")}</Notice></div>
{/if}
{#if oidc.problem}
  <div class="above">
    <Notice kind="bad" title={t("loginFailed")}>
      <p>{oidc.problem}</p>
      <button class="button" onclick={() => (oidc.problem = "")}>{t("dismiss")}</button>
    </Notice>
  </div>
{/if}
{#if isRevoked || isClosed}
  <section class="card stack" {@attach () => arrive(`closed/${page.id}/${token?.accessor}`)}>
    <span class="sign"><Icon name="shield" size={26} /></span>
    <h1>{t(isRevoked ? "revoked" : token ? "needsRights" : "needsToken")}</h1>
    <p class="faint">{isRevoked ? t("revokedAbout") : t("needs", { rights })}</p>
    {#if isRevoked && drafts.size}<p>{t("draftsKept")}</p>{/if}
    {#if token}<a class="button" href={router.to("access")}>{t("rights")}</a>{:else}<SignIn />{/if}
    {#if isRevoked}<button class="button" onclick={continueAnonymously}>{t("anonymous")}</button>{/if}
  </section>
{:else if !isWaiting || ownRights() !== undefined}
  {#if filtered.length || missing.length}
    <p class="above filtered faint small">
      <Icon name="shield" size={16} />
      <span>
        {#if missing.length}{t("missing", things(missing, true))}{/if}
        {#if filtered.length}{t("filtered", things(filtered))}{/if}
        <a href={router.to("access")}>{t("rights")}</a>
      </span>
    </p>
  {/if}
  {@render children()}
{/if}

<style>
  .above { margin-bottom: 1rem; }
  .filtered { display: flex; align-items: center; gap: 0.5rem; }
  .filtered a { text-decoration: underline; white-space: nowrap; }
  section { max-width: 28rem; margin: 8vh auto 0; padding: 1.75rem; }
  h1 { font-size: 1.3rem; margin-bottom: -0.6rem; }
  .sign { display: grid; place-items: center; width: 3rem; height: 3rem; border-radius: 50%; color: var(--accent); background: var(--accent-bg); }
</style>
