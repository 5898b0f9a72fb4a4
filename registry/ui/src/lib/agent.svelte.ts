/** The agent that serves this UI. */
export const agent = $state({
  datacenter: "",
  /** The version of the registry, not that of Consul. */
  version: "",
  /** "" if the token may not read the agent's settings. */
  node: "",
  /** The DNS domain, or "" if it is unknown or the agent serves no DNS. */
  domain: "",
  accessControl: "off" as "off" | "enforce" | "observe",
  /** The installed plugins among those that the key/value page uses. */
  keyPlugins: [] as string[],
  hasTimeline: false,
  /** Whether it was started with `-release-dir`. */
  hasReleaseDirectory: false,
  /** The most by which its clock is ahead of the browser's. */
  aheadMs: 0,
});
