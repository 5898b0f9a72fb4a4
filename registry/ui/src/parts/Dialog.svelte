<script lang="ts" module>
  import { createContext, onDestroy } from "svelte";

  const [getHolds, setHolds] = createContext<Set<() => boolean>>();

  /** While `isBusy`, only the close button closes the dialog around the calling component. */
  export function holdDialog(isBusy: () => boolean): void {
    const holds = getHolds().add(isBusy);
    onDestroy(() => holds.delete(isBusy));
  }
</script>

<script lang="ts">
  import { Dialog } from "bits-ui";
  import type { Snippet } from "svelte";
  import { words } from "../lib/words";
  import Icon from "./Icon.svelte";

  const t = words({ close: "Close" }, { close: "关闭" });

  let {
    open = $bindable(false),
    title,
    wide = false,
    isBusy = false,
    children,
    actions,
  }: {
    open?: boolean;
    title: string;
    wide?: boolean;
    /** As `holdDialog`. */
    isBusy?: boolean;
    children: Snippet;
    actions?: Snippet;
  } = $props();
  let inside: HTMLElement;
  const holds = setHolds(new Set());

  function stayIfBusy(event: Event): void {
    if (isBusy || [...holds].some((holds) => holds())) event.preventDefault();
  }

  /** Focuses the first field, if there is one. */
  function onOpenAutoFocus(event: Event): void {
    const field = inside.querySelector<HTMLElement>("input, select, textarea");
    if (!field) return;
    event.preventDefault();
    field.focus();
  }
</script>

<Dialog.Root bind:open>
  <Dialog.Portal>
    <Dialog.Overlay class="dialog-shade" />
    <Dialog.Content class={["dialog", wide && "wide"]} {onOpenAutoFocus} onInteractOutside={stayIfBusy} onEscapeKeydown={stayIfBusy}>
      <header>
        <Dialog.Title level={2}>{title}</Dialog.Title>
        <Dialog.Close class="button bare square push" aria-label={t("close")}>
          <Icon name="close" />
        </Dialog.Close>
      </header>
      <div class="dialog-inside" bind:this={inside}>{@render children()}</div>
      {#if actions}<footer>{@render actions()}</footer>{/if}
    </Dialog.Content>
  </Dialog.Portal>
</Dialog.Root>

<style>
  header, footer { display: flex; align-items: center; gap: 0.6rem; padding: 0.75rem 1rem; }
  header { border-bottom: 1px solid var(--line); }
  header :global([data-dialog-title]) { font-size: 1.05rem; font-weight: 650; overflow-wrap: anywhere; }
  footer { justify-content: flex-end; flex-wrap: wrap; border-top: 1px solid var(--line); }
  .dialog-inside { padding: 1rem; overflow: auto; }
</style>
