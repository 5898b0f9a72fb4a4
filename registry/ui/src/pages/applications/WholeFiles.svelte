<script lang="ts">
  import { get, path, request, type Query } from "../../lib/api";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import type { Api } from "../../lib/schema";
  import { bytes } from "../../lib/shown";
  import { attempt } from "../../lib/toasts.svelte";
  import { download } from "../../lib/value";
  import Icon from "../../parts/Icon.svelte";
  import { t } from "./words";

  /** The files that are served by name and not merged. It loads again when `release` changes. */
  const { app, selection, release }: { app: string; selection: Query; release?: number } = $props();

  const files = new Reloaded(() => get<Api["WholeFileObject"][]>(path("/v1/release/files", app), selection));
  $effect(() => (void release, files.reload()));

  async function save(file: string): Promise<void> {
    const response = await request(path("/v1/appconfig", app), { ...selection, file, masked: true });
    download(file.slice(file.lastIndexOf("/") + 1), await response.bytes());
  }
</script>

{#if files.value?.length}
  <section class="card" aria-label={t("wholeFiles")}>
    <header><h2>{t("wholeFiles")}</h2><span class="faint small">{t("wholeFilesAbout")}</span></header>
    <ul>
      {#each files.value as { Name, Path, Size } (Name)}
        <li class="row">
          <strong class="mono">{Name}</strong>
          <span class="faint small">{Path} · {bytes(Size)}</span>
          <button class="button bare square push" aria-label={t("download", { name: Name })} onclick={() => attempt(() => save(Name))}><Icon name="download" /></button>
        </li>
      {/each}
    </ul>
  </section>
{/if}

<style>
  li { padding: 0.3rem 1rem; overflow-wrap: anywhere; }
  li + li { border-top: 1px solid var(--line); }
</style>
