<script lang="ts">
  import type { Hint } from "../../lib/capacity";
  import { duration } from "./durations";
  import { t, translated } from "./words";

  /** Names the change that the server suspects of a failure, which began at `since`. */
  const { hint, since }: { hint: Hint; since: string | null | undefined } = $props();

  const KINDS = ["release", "rollback", "key", "service", "weight", "maintenance"] as const;

  const kind = $derived(KINDS.find((each) => each === hint.Kind) ?? "other");
  const action = $derived(translated(hint.Action));
  const change = $derived(t(`${kind}Change`, { name: hint.Name, action, app: hint.App ?? "", release: String(hint.Release) }));
  const delayMs = $derived(since ? Date.parse(since) - Date.parse(hint.Time) : 0);
</script>

<span class="small">{t(delayMs >= 100 ? "beganAfter" : "beganWhen", { time: duration(delayMs), change })}</span>

<style>
  span { display: block; width: fit-content; margin-top: 0.25rem; padding: 0.05rem 0.5rem; border-radius: 6px; color: var(--accent); background: var(--accent-bg); font-weight: 550; overflow-wrap: anywhere; }
</style>
