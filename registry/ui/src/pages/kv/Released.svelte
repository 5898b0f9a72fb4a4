<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Notice from "../../parts/Notice.svelte";
  import { applications } from "../applications/releases";
  import { has } from "./plugins";

  /** Warns if a key is named like the configuration of an application that has releases. */
  const { name }: { name: string } = $props();

  const t = words(
    {
      title: "This key is not part of the releases of {app}",
      about: "Saving it does not change the released configuration. A program that reads the key gets it at once, without schema, approval or rollout.",
      edit: "Edit the values of {app}",
    },
    {
      title: "该键不属于 {app} 的发布",
      about: "保存它不会改变已发布的配置。读取该键的程序会立即得到新值，不经过模式校验、审批或灰度发布。",
      edit: "编辑 {app} 的配置值",
    },
  );

  /** `config/APP/…`, `APP/…`, and Spring's `config/APP,PROFILE/…` and `config/APP.yml`. */
  const app = $derived(/^(?:(?:config|configs|configuration|_appconfig)\/)?([\w.@-]+?)(?:[,/]|\.(?:ya?ml|json|toml|properties)$|$)/.exec(name)?.[1]);
</script>

{#if app && has("appconfig")}
  {#await applications({ app }) then { value }}
    {#if value[0]?.Known}
      <Notice kind="warn" title={t("title", { app })}>
        <p>{t("about")}</p>
        <a class="button" href={router.to("applications", app)}>{t("edit", { app })}</a>
      </Notice>
    {/if}
  {:catch}{""}{/await}
{/if}
