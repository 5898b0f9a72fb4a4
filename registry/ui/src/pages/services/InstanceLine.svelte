<script lang="ts">
  import type { Past } from "../../lib/capacity";
  import { isMaintenance, isUnchecked, maintenance, worstFirst } from "../../lib/catalog";
  import { router } from "../../lib/router.svelte";
  import Availability from "../../parts/catalog/Availability.svelte";
  import Flapping from "../../parts/catalog/Flapping.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import Icon from "../../parts/Icon.svelte";
  import type { Row } from "./instance";
  import { t } from "./words";

  const { row, past, isOpen, isChanged, toggle }: { row: Row; past: Past; isOpen: boolean; isChanged: boolean; toggle: () => void } = $props();

  const { Node, Service, Checks } = $derived(row.instance);
  const paused = $derived(maintenance(Checks, Service.ID) ?? maintenance(Checks));
  const drain = $derived(Checks.find(isMaintenance));
  const worst = $derived(worstFirst(Checks).find((each) => !isMaintenance(each)));
  const isFailing = $derived(worst?.Status === "critical" || worst?.Status === "warning");
  /** One line: the instance's problem, or else its distinguishing details. */
  const about = $derived(
    isFailing && worst
      ? `${worst.Name}: ${worst.Output}`
      : paused
        ? `${paused.Name}: ${paused.Notes}`
        : (drain?.Notes ?? Object.entries(Service.Meta ?? {}).map(([name, value]) => `${name}=${value}`).join(" · ")),
  );
</script>

<div class={["line", isChanged && "changed"]}>
  <button aria-expanded={isOpen} aria-label={t("unfold", { id: Service.ID, node: Node.Node })} onclick={toggle}>
    <span class={{ isOpen }}><Icon name="next" size={14} /></span>
  </button>
  <HealthBadge health={row.health} />
  <span class="two">
    <a class="cut" href={router.to("nodes", Node.Node)}>{Node.Node}</a>
    <span class="cut faint small">{Service.ID}</span>
  </span>
  <span class="two where">
    <span class="cut mono">{row.endpoint}</span>
    <span class="cut faint small">{(Service.Tags ?? []).join(" · ")}</span>
  </span>
  <span class="about small"><Flapping {past} /><span class={["cut", isFailing ? worst?.Status : "faint"]} title={about}>{about}</span></span>
  <span class="two small when"><span class="faint"><Since {past} /></span><Availability share={isUnchecked(Service, Checks) ? null : past.Availability} isLabelled /></span>
</div>

<style>
  .line { position: relative; display: grid; grid-template-columns: 1rem 7.5rem minmax(0, 1fr) minmax(0, 1fr) minmax(0, 1.6fr) 8.5rem; gap: 0.9rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; }
  button { display: flex; padding: 0; border: 0; background: none; color: var(--faint); cursor: pointer; }
  /* The whole row unfolds it, apart from the link. */
  button::after { content: ""; position: absolute; inset: 0; }
  button:focus-visible { outline: none; }
  button:focus-visible::after { outline: 2px solid var(--accent); outline-offset: -2px; }
  button span { display: flex; transition: transform 0.12s; }
  .isOpen { transform: rotate(90deg); }
  .two { display: grid; min-width: 0; line-height: 1.35; }
  a { position: relative; width: fit-content; max-width: 100%; font-weight: 600; color: var(--text); }
  a:hover { color: var(--accent); }
  .critical { color: var(--bad); }
  .warning { color: var(--warn); }
  .about { display: flex; gap: 0.6rem; align-items: center; min-width: 0; }
  .when { text-align: right; }
  @media (max-width: 60rem) {
    .line { grid-template-columns: 1rem 7.2rem minmax(0, 1fr) minmax(0, 1fr) 8.5rem; }
    .about { display: none; }
  }
  @media (max-width: 40rem) {
    .line { grid-template-columns: 1rem max-content minmax(0, 1fr) max-content; gap: 0.6rem; padding: 0 0.75rem; }
    .where, .when > :global(:nth-child(2)) { display: none; }
  }
</style>
