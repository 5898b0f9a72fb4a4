<script lang="ts">
  import type { Snippet } from "svelte";
  import { say } from "../lib/toasts.svelte";
  import { words } from "../lib/words";
  import { Writer, type Write } from "../lib/write.svelte";
  import Dialog from "./Dialog.svelte";
  import WriteProblem from "./WriteProblem.svelte";

  /** A dialog that confirms a write. */
  let {
    open = $bindable(false),
    title,
    action,
    done = "",
    danger = true,
    disabled = false,
    draft,
    write,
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
    /** Whether the form is still incomplete. */
    disabled?: boolean;
    /** What the user types into the dialog. */
    draft?: { drop: () => void };
    write: () => Write;
    children: Snippet;
  } = $props();

  const t = words({ cancel: "Cancel" }, { cancel: "取消" });

  const writer = new Writer(() => open);
  $effect(() => void (open && writer.reset()));

  function confirm(): void {
    const wanted = write();
    const message = done;
    void writer.run({
      ...wanted,
      done() {
        if (message) say(message);
        wanted.done?.();
        finish();
      },
    });
  }

  function finish(): void {
    draft?.drop();
    open = false;
  }
</script>

<Dialog bind:open {title} isBusy={writer.isRunning}>
  <div class="stack">
    <WriteProblem {writer} />
    <div>{@render children()}</div>
  </div>
  {#snippet actions()}
    <button class="button" onclick={finish}>{t("cancel")}</button>
    <button class={["button", danger ? "danger" : "main"]} disabled={disabled || writer.isRunning} onclick={confirm}>{action}</button>
  {/snippet}
</Dialog>
