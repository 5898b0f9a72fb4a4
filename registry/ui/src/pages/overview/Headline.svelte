<script lang="ts">
  import Icon from "../../parts/Icon.svelte";
  import type { Trouble } from "./troubles";
  import { t } from "./words";

  /** Summarizes the problems in one sentence. It is green only for a token that sees everything. */
  const { found, failing, isKnown, isPartial, isBlind }: { found: Trouble[]; failing: number; isKnown: boolean; isPartial: boolean; isBlind: boolean } = $props();

  const kind = $derived(!isKnown ? "loading" : found.length ? "attention" : isBlind ? "blind" : isPartial ? "partial" : "fine");
  const critical = $derived(found.filter((each) => each.tone === "critical").length);
  const about = $derived(
    [critical && t("critical", { n: critical }), found.length > critical && t("warnings", { n: found.length - critical })]
      .filter(Boolean)
      .join(" · "),
  );
</script>

<div class="headline">
  <span class={["sign", kind, isKnown && critical > 0 && "critical"]} aria-hidden="true">
    <Icon name={kind === "attention" ? "warning" : kind === "fine" ? "check" : kind === "loading" ? "overview" : "eye"} size={24} />
  </span>
  <div aria-live="polite">
    <h1>{t(kind, { n: found.length })}</h1>
    <p class="faint">{kind === "loading" ? "\u00a0" : kind === "attention" ? about : failing ? t("failingOutOfService", { n: failing }) : t(`${kind}About`)}</p>
  </div>
</div>

<style>
  .headline { display: flex; align-items: center; gap: 1rem; }
  .sign { display: grid; place-items: center; flex: none; width: 3rem; height: 3rem; border-radius: 14px; background: var(--hover); color: var(--faint); }
  .attention { background: var(--warn-bg); color: var(--warn); }
  .critical { background: var(--bad-bg); color: var(--bad); }
  .fine { background: var(--good-bg); color: var(--good); }
</style>
