<script lang="ts">
  import { words } from "../../lib/words";
  import LongList from "../../parts/LongList.svelte";

  /** A hex dump. */
  const { value }: { value: Uint8Array } = $props();

  const t = words({ bytes: "Bytes" }, { bytes: "字节" });
  const WIDTH = 16;

  const lines = $derived(Array.from({ length: Math.ceil(value.length / WIDTH) }, (_, at) => at * WIDTH));
  const hex = (number: number, digits: number) => number.toString(16).padStart(digits, "0");

  function numbers(at: number): string {
    const bytes = [...value.subarray(at, at + WIDTH)].map((byte) => hex(byte, 2));
    return `${bytes.slice(0, WIDTH / 2).join(" ")}  ${bytes.slice(WIDTH / 2).join(" ")}`.padEnd(WIDTH * 3);
  }

  function letters(at: number): string {
    return String.fromCharCode(...value.subarray(at, at + WIDTH)).replace(/[^\x20-\x7e]/g, "·");
  }
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex: it scrolls sideways -->
<div class="frame" role="region" tabindex="0" aria-label={t("bytes")}>
  <LongList items={lines} id={String} rowPx={22} label={t("bytes")}>
    {#snippet row(at)}<pre><span class="faint">{hex(at, 6)}</span>  {numbers(at)}  {letters(at)}</pre>{/snippet}
  </LongList>
</div>

<style>
  .frame { overflow-x: auto; padding: 0.5rem 0; }
  .frame :global(.list) { min-width: 42rem; }
  .frame :global(.item) { border: 0; }
  pre { padding: 0 1rem; white-space: pre; font-size: 13px; }
</style>
