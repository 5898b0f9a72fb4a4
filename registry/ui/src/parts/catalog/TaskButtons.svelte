<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import Icon from "../Icon.svelte";
  import { denialOf, ICONS, tasksFor, type Subject, type Task } from "./repair";
  import { t } from "./words";

  const { subject, ask }: { subject: Subject; ask: (task: Task) => void } = $props();
</script>

{#each tasksFor(subject) as task (task.what)}
  <button class={["button", task.what === "remove" && "danger"]} {@attach guard(denialOf(task))} onclick={() => ask(task)}>
    <Icon name={ICONS[task.what]} size={16} />{t(task.what)}
  </button>
{/each}
