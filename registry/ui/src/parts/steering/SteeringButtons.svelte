<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import Icon from "../Icon.svelte";
  import { denialOf, type Action, type Steering, type Target } from "./steering.svelte";
  import { t } from "./words";

  /** With `only`, the buttons for the drain or for the weight of the target. `weight` is as in `Steering.asked`. */
  const { steering, target, only, weight }: { steering: Steering; target: Target; only?: "drain" | "weight"; weight?: number } = $props();

  const ICONS = { drain: "download", undrain: "upload", weight: "edit" } as const;

  const drain = $derived(steering.drainOf(target));
  /** The drain of a program can be ended, or taken over so that the program cannot end it. */
  const ofDrain = $derived<Action[]>(!drain ? ["drain"] : drain.Label ? ["drain", "undrain"] : ["undrain"]);
  const actions = $derived<Action[]>(only === "drain" ? ofDrain : only === "weight" ? ["weight"] : [...ofDrain, "weight"]);
</script>

{#if steering.value?.isSupported !== false}
  {#each actions as action (action)}
    <button class="button" {@attach guard(denialOf(target))} onclick={() => (steering.asked = { action, target, weight })}>
      <Icon name={ICONS[action]} size={16} />{t(action)}
    </button>
  {/each}
{/if}
