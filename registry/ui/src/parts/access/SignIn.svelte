<script lang="ts">
  import { isAclMissing, signIn } from "../../lib/api";
  import Notice from "../Notice.svelte";
  import { t } from "./words";

  let secret = $state("");
  let problem = $state("");

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    // A header cannot carry other characters.
    problem = /^[ -~]+$/.test(secret.trim()) ? "" : t("unknown");
    if (problem) return;
    signIn(secret.trim()).catch((failure) => (problem = isAclMissing(failure) ? t("unknown") : failure.message));
  }
</script>

<form class="stack" {onsubmit}>
  <label class="field">{t("token")}<input type="password" autocomplete="off" required bind:value={secret} /></label>
  {#if problem}<Notice kind="bad" title={problem} />{/if}
  <button class="button main">{t("signIn")}</button>
  <p class="faint small">{t("tokenAbout")}</p>
</form>
