<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { parameter } from "./filter";
  import { t } from "./words";
</script>

<!-- Adds the changes of all keys to those of a service or node. The URL parameter is `keys`. -->
<label class="choice">
  <input type="checkbox" checked={!!parameter("keys")} onchange={(event) => router.filter("keys", event.currentTarget.checked ? "1" : "")} />
  {t("withKeys")}
</label>
