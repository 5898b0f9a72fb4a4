<script lang="ts">
  import type { Snippet } from "svelte";
  import { attempt } from "../lib/toasts.svelte";
  import { words } from "../lib/words";
  import Dialog from "./Dialog.svelte";

  /** A confirmation dialog. */
  let {
    open = $bindable(false),
    title,
    action,
    done = "",
    danger = true,
    draft,
    run,
    children,
  }: {
    open?: boolean;
    title: string;
    /** The label of the confirm button. */
    action: string;
    /** The message shown after success. */
    done?: string;
    /** Whether the action destroys data. */
    danger?: boolean;
    /** What the user types into the dialog. */
    draft?: { drop: () => void };
    run: () => Promise<unknown>;
    children: Snippet;
  } = $props();

  const t = words({ cancel: "Cancel" }, { cancel: "取消" });

  let isRunning = $state(false);

  async function confirm(): Promise<void> {
    isRunning = true;
    if (await attempt(run, done)) finish();
    isRunning = false;
  }

  function finish(): void {
    draft?.drop();
    open = false;
  }
</script>

<Dialog bind:open {title} isBusy={isRunning}>
  {@render children()}
  {#snippet actions()}
    <button class="button" onclick={finish}>{t("cancel")}</button>
    <button class={["button", danger ? "danger" : "main"]} disabled={isRunning} onclick={confirm}>{action}</button>
  {/snippet}
</Dialog>
