<script lang="ts">
  import { listMethods, oidc, startLogin, type Method } from "../../lib/access/oidc.svelte";
  import { signIn } from "../../lib/access/session";
  import { isAclMissing } from "../../lib/api";
  import { leader } from "../../lib/leader.svelte";
  import { problemText } from "../../lib/refusals";
  import Notice from "../Notice.svelte";
  import { t } from "./words";

  let secret = $state("");
  let problem = $state("");
  let methods = $state.raw<Method[]>([]);

  // Without the list, a token still works.
  listMethods().then((found) => (methods = found), () => {});

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    oidc.problem = "";
    // A header cannot carry other characters.
    problem = /^[ -~]+$/.test(secret.trim()) ? "" : t("unknown");
    if (problem) return;
    signIn(secret.trim()).catch((failure) => (problem = isAclMissing(failure) ? t("unknown") : problemText(failure)));
  }

  function leaveFor({ Name }: Method): void {
    problem = oidc.problem = "";
    startLogin(Name).catch((failure) => (problem = problemText(failure)));
  }
</script>

<form class="stack" {onsubmit}>
  {#if methods.length}
    {#each methods as method (method.Name)}
      <button type="button" class="button main" disabled={!!leader.outage} onclick={() => leaveFor(method)}>
        <span class="cut">{t("signInWith", { name: method.DisplayName || method.Name })}</span>
      </button>
    {/each}
    {#if leader.outage}<p class="faint small">{t("needsLeader")}</p>{/if}
    <p class="or faint small">{t("or")}</p>
  {/if}
  <label class="field">{t("token")}<input type="password" autocomplete="off" required bind:value={secret} /></label>
  {#if problem}<Notice kind="bad" title={problem} />{/if}
  <button class={["button", !methods.length && "main"]}>{t("signIn")}</button>
  <p class="faint small">{t("tokenAbout")}</p>
</form>

<style>
  .or { display: flex; align-items: center; gap: 0.75rem; }
  .or::before, .or::after { content: ""; flex: 1; border-top: 1px solid var(--line); }
</style>
