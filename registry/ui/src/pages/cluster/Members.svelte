<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { agent } from "../../lib/agent.svelte";
  import { path } from "../../lib/api";
  import { router } from "../../lib/router.svelte";
  import { Seen } from "../../lib/seen.svelte";
  import { collator } from "../../lib/shown";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { readMembers, statusOf, type Member } from "./member";
  import { t } from "./words";

  const { members, onChange }: { members: Member[]; onChange: () => void } = $props();

  const text = $derived(router.place.query.get("filter") ?? "");
  const ORDER = ["failed", "leaving", "alive", "left"];

  /** Failed ones first. */
  const shown = $derived.by(() => {
    const wanted = text.toLowerCase().split(/\s+/).filter(Boolean);
    return members
      .filter((member) => {
        const tags = Object.entries(member.Tags).map(([name, value]) => `${name}=${value}`);
        const texts = [member.Name, member.Addr, ...tags].join("\n").toLowerCase();
        return wanted.every((word) => texts.includes(word));
      })
      .sort(
        (a, b) => ORDER.indexOf(statusOf(a)) - ORDER.indexOf(statusOf(b)) || collator.compare(a.Name, b.Name),
      );
  });

  /** Returns the member's tags as `name=value` pairs. */
  const tagsOf = ({ Tags }: Member) =>
    Object.entries(Tags).map(([name, value]) => `${name}=${value}`).join("  ");

  let leaver = $state("");
  /** The status of the member to remove. It may have come back since the page showed it. */
  let seen = $state.raw<Seen<ReturnType<typeof statusOf>>>();

  async function readStatus(name: string) {
    const member = (await readMembers()).find(({ Name }) => Name === name);
    return member ? statusOf(member) : "left";
  }

  function ask({ Name }: Member): void {
    leaver = Name;
    seen = new Seen("failed", () => readStatus(Name), (before, now) => now === before || now !== "alive");
  }

  function remove(): Write {
    const name = leaver;
    return {
      seen: seen!,
      send: (send) => send("PUT", path("/v1/agent/force-leave", name)),
      isMade: async () => (await readStatus(name)) === "left",
      done: onChange,
    };
  }
</script>

<section class="card">
  <header>
    <h2>{t("members")}</h2>
    <span class="faint small">{t("membersAbout", { datacenter: agent.datacenter })}</span>
    <input class="push" type="search" placeholder={t("search")} aria-label={t("search")} value={text} oninput={(event) => router.filter("filter", event.currentTarget.value)} />
  </header>
  {#if shown.length}
    <LongList items={shown} id={(member) => member.Name} label={t("members")} rowPx={52}>
      {#snippet row(member)}
        {const status = $derived(statusOf(member))}
        <div class="member">
          <span class={["status", status]}><i aria-hidden="true"></i>{t(status)}</span>
          <a class="cut" href={router.to("nodes", member.Name)}>{member.Name}</a>
          <code class="address">{member.Addr}:{member.Port}</code>
          <span class="role">{member.Tags["role"] === "consul" ? t("server") : t("client")}</span>
          <code class="tags cut faint" title={tagsOf(member).replaceAll("  ", "\n")}>{tagsOf(member)}</code>
          {#if status === "failed"}
            <button class="button danger" {@attach guard(writeDenial("operator"))} onclick={() => ask(member)}>{t("leave")}</button>
          {/if}
        </div>
      {/snippet}
    </LongList>
  {:else}
    <Notice title={t("nothing")}>{t("nothingAbout")}</Notice>
  {/if}
</section>
<Confirm bind:open={() => !!seen, (isOpen) => isOpen || (seen = undefined)} title={t("leaveAsk", { name: leaver })} action={t("leave")} done={t("leftNow", { name: leaver })} write={remove}>
  {#if seen?.value === "alive"}<p><strong>{t("isBack", { name: leaver })}</strong></p>{/if}
  <p>{t("leaveAbout")}</p>
</Confirm>

<style>
  input { width: min(18rem, 100%); }
  .member { display: grid; grid-template-columns: 6rem minmax(0, 14rem) 11rem 4.5rem minmax(0, 1fr) max-content; gap: 1rem; align-items: center; width: 100%; padding: 0 1rem; }
  .member a { font-weight: 600; }
  .status { display: flex; align-items: center; gap: 0.45rem; color: var(--faint); }
  i { width: 0.5rem; height: 0.5rem; border-radius: 50%; background: currentColor; }
  .alive i { background: var(--good); }
  .failed { color: var(--bad); font-weight: 600; }
  .failed i { border-radius: 1px; transform: rotate(45deg); }
  .leaving { color: var(--warn); }
  @media (max-width: 68rem) {
    .member { grid-template-columns: 6rem minmax(0, 1fr) max-content max-content; }
    .tags, .role { display: none; }
  }
  @media (max-width: 40rem) {
    .member { grid-template-columns: 5rem minmax(0, 1fr) max-content; gap: 0.6rem; padding: 0 0.75rem; }
    .address { display: none; }
  }
</style>
