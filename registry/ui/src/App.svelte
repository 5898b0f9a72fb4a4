<script lang="ts">
  import { untrack } from "svelte";
  import { identity } from "./lib/access/identity.svelte";
  import { oidc } from "./lib/access/oidc.svelte";
  import { agent } from "./lib/agent.svelte";
  import { checkLeader, get } from "./lib/api";
  import { arrive } from "./lib/arrival";
  import { followRecoveries } from "./lib/connection.svelte";
  import { askBeforeUnload } from "./lib/draft.svelte";
  import { pulse } from "./lib/pulse.svelte";
  import { problemText } from "./lib/refusals";
  import { router } from "./lib/router.svelte";
  import type { Api } from "./lib/schema";
  import { languageTag, words } from "./lib/words";
  import { pages, type Page } from "./pages";
  import PageAccess from "./parts/access/PageAccess.svelte";
  import Frame from "./parts/Frame.svelte";
  import Notice from "./parts/Notice.svelte";
  import Toasts from "./parts/Toasts.svelte";

  const t = words(
    {
      unknown: "There is no such page",
      unknownAbout: "The address may be mistyped. The menu has all pages.",
      noAccess: "Access control is turned off",
      noAccessAbout: "This agent has no tokens, policies or roles. To turn it on, see",
      failed: "This page cannot be shown",
      missing: "This page could not be loaded",
      missingAbout: "The agent may have been upgraded since you opened the UI, or it does not answer.",
      reload: "Reload",
      unreachable: "The agent does not answer",
      again: "Try again",
      signingIn: "Signing you in…",
    },
    {
      unknown: "没有这个页面",
      unknownAbout: "地址可能有误，菜单中列出了所有页面。",
      noAccess: "访问控制未启用",
      noAccessAbout: "此代理没有令牌、策略或角色。启用方法见",
      failed: "无法显示此页面",
      missing: "无法加载此页面",
      missingAbout: "打开界面后代理可能已升级，或者代理没有响应。",
      reload: "重新加载",
      unreachable: "代理没有响应",
      again: "重试",
      signingIn: "正在登录…",
    },
  );

  interface Self {
    Config: { Datacenter: string; NodeName: string };
    DebugConfig: { DNSDomain: string; DNSPort: number };
  }

  type Start = Api["StartObject"];

  /** Loads the settings that need `agent:read`. The pages also work without them. */
  async function loadSettings(): Promise<void> {
    agent.node = agent.domain = "";
    const self = await get<Self>("/v1/agent/self").catch(() => null);
    if (!self) return;
    agent.node = self.value.Config.NodeName;
    const { DNSDomain, DNSPort } = self.value.DebugConfig;
    if (DNSPort > 0) agent.domain = DNSDomain.replace(/\.$/, "");
  }

  /** A sign-in or sign-out aborts all requests. Only this one has no component that sends it again. */
  async function askForStart(): Promise<Start> {
    const caller = identity();
    try {
      return (await get<Start>("/v1/internal/ui/start", { dc: undefined })).value;
    } catch (problem) {
      if (caller === identity()) throw problem;
      return askForStart();
    }
  }

  async function begin(): Promise<void> {
    const askedMs = Date.now();
    const value = await askForStart();
    agent.aheadMs = value.TimeMs - askedMs;
    agent.datacenter = value.Datacenter;
    agent.accessControl = value.AccessControl;
    agent.keyPlugins = value.KeyPlugins;
    agent.version = value.Version;
    agent.hasTimeline = value.Timeline;
    agent.hasReleaseDirectory = value.ReleaseDirectory;
    const { datacenter, page } = router.place;
    if (!page) {
      router.go(router.to("overview", "", {}, datacenter || agent.datacenter), { replace: true });
    }
  }

  let start = $state.raw(begin());

  const shownPages = $derived((languageTag(), pages()));
  const page = $derived(shownPages.find((each) => each.id === router.place.page));
  const place = $derived([router.place.datacenter, page?.id, router.place.name, identity().token?.accessor].join("/"));

  // Fetch the page's files while the first requests are under way. `content` reports a failure.
  pages().find(({ id }) => id === (router.place.page || "overview"))?.load().catch(() => {});

  $effect(() => {
    identity();
    untrack(loadSettings);
  });

  $effect(() => {
    followRecoveries();
    if (!pulse.isSilent) untrack(() => start).catch(() => (start = begin()));
  });

  const opened = $derived([router.place.datacenter, page?.id].join("/"));

  $effect(() => {
    void [opened, identity(), pulse.beats];
    void checkLeader();
  });

  $effect(() => {
    document.documentElement.lang = languageTag();
    document.title = [router.place.name, page?.title, router.place.datacenter || agent.datacenter]
      .filter(Boolean)
      .join(" · ");
  });
</script>

<svelte:window onbeforeunload={askBeforeUnload} />

{#snippet content(page: Page)}
  {#await page.load() then { default: Shown }}
    <svelte:boundary>
      <Shown name={router.place.name} />
      {#snippet failed(problem)}
        <Notice kind="bad" title={t("failed")}>{String(problem)}</Notice>
      {/snippet}
    </svelte:boundary>
    <span hidden {@attach () => arrive(place)}></span>
  {:catch}
    <Notice kind="warn" title={t("missing")}>
      <p>{t("missingAbout")}</p>
      <button class="button" onclick={() => location.reload()}>{t("reload")}</button>
    </Notice>
  {/await}
{/snippet}

<!-- No component, and so none of its data, outlives the identity or the language. -->
{#key [identity(), languageTag()]}
  <Frame {page}>
    {#await start then}
      {#if oidc.isFinishing}
        <Notice icon="shield" title={t("signingIn")} />
      {:else if page}
        {#key `${router.place.datacenter}/${page.id}`}
          <PageAccess {page}>{@render content(page)}</PageAccess>
        {/key}
      {:else if router.place.page === "access"}
        <Notice icon="shield" title={t("noAccess")}>{t("noAccessAbout")} <code>registry docs access-control</code></Notice>
      {:else}
        <Notice title={t("unknown")}>{t("unknownAbout")}</Notice>
      {/if}
    {:catch problem}
      <Notice kind="bad" title={t("unreachable")}>
        <p>{problemText(problem)}</p>
        <button class="button" onclick={() => (start = begin())}>{t("again")}</button>
      </Notice>
    {/await}
  </Frame>
{/key}
<Toasts />
