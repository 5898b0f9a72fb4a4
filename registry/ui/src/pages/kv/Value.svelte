<script lang="ts">
  import { attempt } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import { blame } from "./blame";
  import Code from "../../parts/code/Code.svelte";
  import Hex from "./Hex.svelte";
  import { has } from "./plugins";
  import type { Entry } from "./store";
  import { FORMATS, formatOf, type Format } from "../../lib/value";

  /** The value: text in its format, or bytes. */
  const { entry, value, text }: { entry: Entry; value: Uint8Array; text: string | null } = $props();

  const own = words(
    { value: "Value", format: "Format", plain: "Plain text", authors: "Who wrote each line", emptyAbout: "The value is empty" },
    { value: "值", format: "格式", plain: "纯文本", authors: "每行的作者", emptyAbout: "值为空" },
  );

  let chosen = $state<Format>();
  const format = $derived(chosen ?? formatOf(entry.Key, text ?? ""));
  let showsAuthors = $state(false);
  let authors = $state.raw<readonly string[]>();

  $effect(() => {
    if (!showsAuthors || text === null) return void (authors = undefined);
    const index = entry.ModifyIndex;
    void attempt(async () => {
      const names = await blame(entry.Key, index);
      if (index === entry.ModifyIndex) authors = names;
    });
  });
</script>

<section class="card">
  <header>
    <h2>{own("value")}</h2>
    {#if text}
      {#if has("kv")}
        <label class="push"><input type="checkbox" bind:checked={showsAuthors} /> {own("authors")}</label>
      {/if}
      <select class={{ push: !has("kv") }} aria-label={own("format")} value={format} onchange={(event) => (chosen = event.currentTarget.value as Format)}>
        {#each FORMATS as each (each)}<option value={each}>{each === "plain" ? own("plain") : each.toUpperCase()}</option>{/each}
      </select>
    {/if}
  </header>
  {#if text === null}
    <Hex {value} />
  {:else if text}
    <Code {text} {format} {authors} label={own("value")} />
  {:else}
    <p class="inside faint">{own("emptyAbout")}</p>
  {/if}
</section>

<style>
  section { min-width: 0; overflow: clip; }
  header { min-height: 3.2rem; }
  select { min-height: 2rem; padding-block: 0.15rem; }
  label { display: flex; align-items: center; gap: 0.4rem; }
  input { min-height: 0; }
</style>
