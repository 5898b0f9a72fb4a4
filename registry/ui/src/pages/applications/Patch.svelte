<script lang="ts">
  import { get, path } from "../../lib/api";
  import type { Api } from "../../lib/schema";
  import { attempt } from "../../lib/toasts.svelte";
  import { bytesOf, download } from "../../lib/value";
  import Notice from "../../parts/Notice.svelte";
  import { t } from "./words";

  /** Downloads the drift of an application, and says what the patch lacks. */
  const { app }: { app: string } = $props();

  let made = $state.raw<Api["PatchObject"]>();

  async function make(): Promise<void> {
    made = (await get<Api["PatchObject"]>(path("/v1/release/patch", app))).value;
    if (made.Patch) download(`${app}.patch`, bytesOf(made.Patch));
  }
</script>

<p><button class="button" onclick={() => attempt(make)}>{t("downloadPatch")}</button></p>
{#if made}<p role="status">{#if made.Patch}{t("applyPatch")} <code>git apply ~/Downloads/{app}.patch</code>{:else}{t("emptyPatch")}{/if}</p>{/if}
{#if made?.Shared.length}<Notice kind="warn" title={t("sharedFiles", { names: made.Shared.join(", ") })} />{/if}
{#if made?.LeftOut.length}
  <Notice kind="warn" title={t("leftOut")}>
    {#each made.LeftOut as { Name, Profile, Instance, Reason }}<p><code>{Name}</code>{Reason === "empty" ? "" : ` (${Instance || Profile || "default"})`}: {t(`${Reason}LeftOut`)}</p>{/each}
  </Notice>
{/if}
