<script lang="ts" module>
  import type { Rollout } from "./releases";

  export const TONES: Record<Rollout["State"], string> = { waiting: "warn", running: "accent", applied: "", promoted: "", untried: "warn", failed: "bad", unconfirmed: "warn", aborted: "", replaced: "" };
</script>

<script lang="ts">
  import { t } from "./words";

  /** What became of a release for one application. */
  const { of }: { of: Pick<Rollout, "State" | "Paused"> & { MayApprove?: boolean; Rejected?: boolean } } = $props();
</script>

<span class={["pill", of.Paused ? "warn" : TONES[of.State]]}>{t(of.Paused ? "paused" : of.MayApprove ? "waitsForYou" : of.Rejected ? "rejects" : `${of.State}State`)}</span>
