<script lang="ts">
  import { identity } from "../../lib/access/identity.svelte";
  import Facts from "./Facts.svelte";
  import { followAcl } from "./live";
  import type { AclObject } from "./objects";
  import Rights from "./Rights.svelte";
  import { t } from "./words";

  /** The caller's token and its rules. This page needs no right. */
  const own = identity().token && followAcl<AclObject>("token/self");
  const item = $derived(own?.value?.value);
</script>

<h1>{t("own")}</h1>
{#if !own}<p class="faint">{t("anonymous")}</p>{:else if item}<Facts {item} />{/if}
{#if !own || item}<Rights title={t("ownRights")} subject={{}} version={own?.value?.index} />{/if}
