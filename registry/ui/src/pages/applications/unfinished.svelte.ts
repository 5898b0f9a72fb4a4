/** The applications with a release that waits for approval or is being rolled out. The menu and the pages share them. */

import { createContext } from "svelte";
import { agent } from "../../lib/agent.svelte";
import { Reloaded } from "../../lib/reloaded.svelte";
import { router } from "../../lib/router.svelte";
import { applications, type Application } from "./releases";

const [getUnfinished, setUnfinished] = createContext<Reloaded<Application[]>>();

export { getUnfinished };

/** It is no blocking read, because that would take one more of the browser's six connections on every page. */
export function provideUnfinished(): Reloaded<Application[]> {
  const place = $derived(agent.keyPlugins.includes("appconfig") && `${router.place.datacenter}/${router.place.page}`);
  const unfinished = new Reloaded(async () => ({ value: place ? (await applications()).value.filter((each) => each.Rollout) : [] }));
  $effect(() => {
    if (place) unfinished.reload();
  });
  return setUnfinished(unfinished);
}
