<script lang="ts">
  import { untrack } from "svelte";
  import { favourites, toggle, visited } from "../lib/favourites.svelte";
  import { words } from "../lib/words";
  import Icon from "./Icon.svelte";

  /** The favourite button of a service, node or key. It also records the visit. */
  const { address, title }: { address: string; title: string } = $props();

  const t = words(
    { add: "Add to favourites", remove: "Remove from favourites" },
    { add: "加入收藏", remove: "取消收藏" },
  );

  const isKept = $derived(favourites.has(address));
  $effect(() => {
    const place = { address, title };
    // `visited` reads and writes the same list, which would rerun this effect.
    untrack(() => visited(place));
  });
</script>

<button class="button bare square" aria-pressed={isKept} aria-label={t(isKept ? "remove" : "add")} title={t(isKept ? "remove" : "add")} onclick={() => toggle({ address, title })}>
  <Icon name="star" filled={isKept} />
</button>
