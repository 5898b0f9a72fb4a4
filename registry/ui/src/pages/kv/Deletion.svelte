<script lang="ts">
  import { untrack } from "svelte";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import { written } from "./live.svelte";
  import { parentOf } from "./names";
  import { placeOf } from "./places";
  import { read, remove, seenKey, type Entry } from "./store";
  import TheirChange from "./TheirChange.svelte";
  import { t } from "./words";

  /** Deletes the version of a key that the user has seen. */
  const { entry, close }: { entry: Entry; close: () => void } = $props();

  const own = words({ about: "Applications that read this key will no longer find it." }, { about: "读取该键的应用将无法再找到它。" });

  const name = untrack(() => entry.Key);
  const seen = untrack(() => seenKey(name, entry));

  const write = (): Write => ({
    seen,
    send: async (send) => !seen.value || remove(send, name, seen.value.ModifyIndex),
    isMade: async () => !(await read(name)),
    done() {
      written(name, false);
      router.go(placeOf(parentOf(name)));
    },
  });
</script>

<Confirm title={t("deleteName", { name })} action={t("delete")} done={t("deleted", { name })} {write} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <TheirChange {seen} />
    <p>{own("about")}</p>
  </div>
</Confirm>
