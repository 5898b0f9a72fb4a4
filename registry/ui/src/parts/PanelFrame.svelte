<script lang="ts">
  import { ApiError, request } from "../lib/api";
  import { problemText } from "../lib/refusals";

  /**
   * A plugin's panel. A frame cannot send the token as a header, so this component fetches the HTML
   * and posts it to a sandboxed page (`features/console/panel_frame.py`). That page never receives the token.
   */
  const { url, title, height }: { url: string; title: string; height: number } = $props();

  let frame = $state<HTMLIFrameElement>();
  /** A link inside the panel overrides this until `url` changes. */
  let shownUrl = $derived(url);

  async function load(target: string): Promise<string> {
    try {
      return await (await request(target, { dc: undefined })).text();
    } catch (problem) {
      // The agent describes a failed panel with a page of its own.
      if (problem instanceof ApiError && /^<!doctype/i.test(problem.message)) return problem.message;
      throw problem;
    }
  }

  /** Follows a link of the panel. Only the query may change, because the request carries the token. */
  function onmessage({ source, data }: MessageEvent): void {
    if (!frame || source !== frame.contentWindow) return;
    const own = new URL(url, location.href);
    const link = new URL(String(data), own);
    if (link.origin === own.origin && link.pathname === own.pathname) shownUrl = own.pathname + link.search;
  }
</script>

<svelte:window {onmessage} />
{#await load(shownUrl)}
  <div style:height="{height}px"></div>
{:then html}
  {#key html}
    <iframe bind:this={frame} src="panels/frame" {title} {height} sandbox="allow-scripts" onload={() => frame?.contentWindow?.postMessage(html, "*")}></iframe>
  {/key}
{:catch problem}
  <p class="inside faint">{problemText(problem)}</p>
{/await}

<style>
  iframe { display: block; width: 100%; border: 0; }
</style>
