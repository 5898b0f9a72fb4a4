<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import type { Locks } from "./session";
  import { t } from "./words";

  /** The keys that a session holds, as links, and how many requests wait for them. */
  const { locks, isWaiter, waits }: { locks: Locks; isWaiter: (key: string) => boolean; waits?: Map<string, number> } = $props();
</script>

<ul>
  {#each locks.Keys as key (key)}
    <li><a href={router.to("kv", `${key}/edit`)}><code>{key}</code></a>
      {#if isWaiter(key)}<p class="faint">{t("waiter")}</p>{:else if waits?.has(key)}<p class="faint">{t("waits", { n: waits.get(key)! })}</p>{/if}
    </li>
  {/each}
</ul>
{#if locks.Count > locks.Keys.length}<p class="faint">{t("more", { n: locks.Count - locks.Keys.length })}</p>{/if}
{#if waits?.size}<p class="small faint">{t("waitsAbout")}</p>{/if}
