<script lang="ts">
  import { router } from "../lib/router.svelte";

  /** A search field bound to the URL parameter `filter`. */
  const { label }: { label: string } = $props();
</script>

<input class="push" type="search" placeholder={label} aria-label={label} value={router.place.query.get("filter") ?? ""} oninput={(event) => router.filter("filter", event.currentTarget.value)} />

<style>
  input { width: min(20rem, 100%); }
  @media (max-width: 40rem) {
    input { width: 100%; }
  }
</style>
