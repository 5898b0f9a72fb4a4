<script lang="ts">
  import { untrack } from "svelte";
  import { guard, writeDenial } from "../../lib/access/guard";
  import { Draft } from "../../lib/draft.svelte";
  import { problemText } from "../../lib/refusals";
  import type { Seen } from "../../lib/seen.svelte";
  import { moment } from "../../lib/shown";
  import { words } from "../../lib/words";
  import type { Write } from "../../lib/write.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Comparison from "./Comparison.svelte";
  import { authorOf, historyOf, restoration, type Version } from "./history";
  import { written } from "./live.svelte";
  import { seenKey, type Entry } from "./store";
  import TheirChange from "./TheirChange.svelte";
  import { t } from "./words";

  /** Lists the versions of a key, shows what each has changed, and restores one. */
  const { name, entry }: { name: string; entry: Entry | null } = $props();

  const own = words(
    {
      title: "History",
      now: "now",
      unknown: "unknown time",
      restore: "Restore this version",
      restoreAbout: "The key gets the value and flags of this version. The current value stays in the history.",
      restored: "Restored",
      differs: "Changes in this version",
      failed: "The history could not be loaded",
      erased: "A value was erased",
      hidden: "Earlier values need the right to write this key",
      unkept: "No versions are kept of this key",
      keep: "To keep them, add its prefix to this setting on every server:",
      compare: "Compare with",
      previous: "the previous version",
    },
    {
      title: "历史",
      now: "当前",
      unknown: "时间未知",
      restore: "恢复此版本",
      restoreAbout: "该键将恢复为此版本的值和标志。当前值会保留在历史中。",
      restored: "已恢复",
      differs: "此版本的更改",
      failed: "无法加载历史",
      erased: "有一个值已被清除",
      hidden: "查看历史值需要此键的写权限",
      unkept: "未保存此键的版本",
      keep: "如需保存，请在每台服务器的此项设置中添加它的前缀：",
      compare: "对比",
      previous: "上一个版本",
    },
  );

  const index = $derived(entry?.ModifyIndex ?? 0);
  /** The key as it was when the user asked to restore it. */
  let seen = $state.raw<Seen<Entry | null>>();
  let wanted: Version | undefined;
  let versions = $state.raw<Version[]>([]);
  let isKept = $state(true);
  let problem = $state("");
  let chosen = $state(0);
  let isAsking = $state(false);
  /** The version to compare with; 0 for the previous one. */
  let other = $state(0);
  const draft = untrack(() => new Draft(`restore/${name}`, { reason: "" }));

  $effect(() => {
    void index; // each write adds a version
    let isOutdated = false;
    historyOf(name).then(
      (found) => isOutdated || ([versions, isKept, problem] = [found.Versions, found.Kept, ""]),
      (failure) => isOutdated || (problem = problemText(failure)),
    );
    return () => (isOutdated = true);
  });

  const version = $derived(versions.find((each) => each.Index === chosen) ?? versions[0]);
  const compared = $derived(versions.find((each) => each.Index === other) ?? versions[version ? versions.indexOf(version) + 1 : 0]);
  const titleOf = (each: Version) => [each.Time ? moment(Date.parse(each.Time)) : own("unknown"), authorOf(each), each.Reason].filter(Boolean).join(" · ");

  function ask(): void {
    wanted = version;
    chosen = version!.Index;
    seen = seenKey(name, entry);
    isAsking = true;
  }

  const write = (): Write => ({
    ...restoration(wanted!, seen!, draft.fields.reason),
    done() {
      chosen = other = 0;
      written(wanted!.Key);
    },
  });
</script>

{#if problem}<Notice kind="bad" title={own("failed")}>{problem}</Notice>{/if}
{#if !isKept && index}<Notice icon="history" title={own("unkept")}>{own("keep")} <code>kv_versions.prefixes</code></Notice>{/if}
{#if version}
  <section class="card">
    <ol aria-label={own("title")}>
      {#each versions as each (each.Index)}
        <li>
          <button aria-current={each === version ? "true" : undefined} onclick={() => (chosen = each.Index)}>
            <span class="row">
              <strong>{#if each.Time}<Ago at={new Date(each.Time)} />{:else}{own("unknown")}{/if}</strong>
              {#if each.Index === index}<small class="now">{own("now")}</small>{/if}
              {#if each.Deleted}<small class="bad">{t("gone")}</small>{/if}
            </span>
            <span class="faint">{authorOf(each)}</span>
            {#if each.Reason}<span class="reason">{each.Reason}</span>{/if}
          </button>
        </li>
      {/each}
    </ol>
    <div class="shown">
      <header class="row">
        <label class="faint">{own("compare")}
          <select bind:value={other}>
            <option value={0}>{own("previous")}</option>
            {#each versions as each (each.Index)}<option value={each.Index}>{titleOf(each)}</option>{/each}
          </select>
        </label>
        {#if version.Index !== index && !version.Deleted && !version.Erased}
          <button class="button push" {@attach guard(writeDenial("key", name))} onclick={ask}>{own("restore")}</button>
        {/if}
      </header>
      {#if version.Erased || compared?.Erased}<p class="faint">{own("erased")}</p>
      {:else if version.Hidden || compared?.Hidden}<p class="faint">{own("hidden")}</p>
      {:else}<Comparison {name} before={compared} after={version} label={own("differs")} />{/if}
    </div>
  </section>
  <Confirm bind:open={isAsking} title={own("restore")} action={own("restore")} done={own("restored")} {draft} {write}>
    <div class="stack">
      {#if seen}<TheirChange {seen} />{/if}
      <p>{own("restoreAbout")}</p>
      <label class="reason-field">{t("reason")}<input bind:value={draft.fields.reason} maxlength="500" placeholder={t("reasonHint")} /></label>
    </div>
  </Confirm>
{/if}

<style>
  section { display: grid; grid-template-columns: 15rem minmax(0, 1fr); overflow: clip; }
  ol { border-right: 1px solid var(--line); max-height: 75vh; overflow: auto; }
  li button { display: grid; gap: 0.1rem; width: 100%; padding: 0.55rem 0.9rem; border: 0; border-bottom: 1px solid var(--line); background: none; text-align: left; cursor: pointer; overflow-wrap: anywhere; outline-offset: -2px; }
  li button:hover { background: var(--hover); }
  li [aria-current] { background: var(--accent-bg); }
  small { padding: 0 0.4rem; border-radius: 99px; font-weight: 600; }
  .now { color: var(--good); background: var(--good-bg); }
  .bad { color: var(--bad); background: var(--bad-bg); }
  header { min-height: 3.3rem; padding: 0.6rem 0.9rem; border-bottom: 1px solid var(--line); }
  select { max-width: min(18rem, 60vw); }
  p.faint { padding: 1.5rem; text-align: center; }
  .reason-field { display: grid; gap: 0.25rem; }
  @media (max-width: 48rem) {
    section { grid-template-columns: minmax(0, 1fr); }
    ol { max-height: 14rem; border-right: 0; border-bottom: 1px solid var(--line); }
  }
</style>
