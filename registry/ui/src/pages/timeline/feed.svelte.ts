/**
 * Loads the entries of a filter, and keeps them current.
 *
 * A page has one stream, so it calls `followWithTimeline` in place of `follow`. The stream tells the
 * feeds of the page where new entries begin, and each asks for those that fit its filter.
 */

import { untrack } from "svelte";
import { agent } from "../../lib/agent.svelte";
import { get, type Query } from "../../lib/api";
import { problemText } from "../../lib/refusals";
import { router } from "../../lib/router.svelte";
import type { Api } from "../../lib/schema";
import { follow, type Items, type Options } from "../../lib/stream.svelte";
import { GROUPS, timeOf, type Entry } from "./entries";
import { queryOf, type Filter } from "./filter";

export type Page = Api["TimelineObject"];

/** A check that is failing now. Without `Since`, it has been since before the timeline began. */
export type Failing = Api["CheckHistoryObject"];

const TOPIC = "timeline";
const PAGE_MAX = 1000;

/** The minimum interval between requests for new entries. */
const PAUSE_MS = 700;

/** In place of the index of a new entry: any entry may have changed. */
const ALL = 0;

const listeners = new Set<(index: number, entry?: Entry) => void>();

function notify(index: number, entry?: Entry): void {
  for (const each of listeners) each(index, entry);
}

/** Calls `changed` whenever the page's stream may have an entry of these kinds, while the calling component is mounted. */
export function onEntry(kinds: readonly string[], changed: () => void): void {
  const listener = (_: number, entry?: Entry) => void ((!entry || kinds.includes(entry.Kind)) && changed());
  $effect(() => {
    listeners.add(listener);
    return () => listeners.delete(listener);
  });
}

/** Like `follow`, and also keeps the feeds of the page current. */
export function followWithTimeline<T extends Record<string, unknown>>(
  topics: { [Name in keyof T]: string },
  options: Options = {},
): { [Name in keyof T]: Items<T[Name]> } {
  // An agent without the timeline refuses a stream with this topic, and the page needs its other topics.
  const isSafe = agent.hasTimeline && router.place.datacenter === agent.datacenter;
  const hasTopic = isSafe || !Object.keys(topics).length;
  const found = follow<Record<string, unknown>>(hasTopic ? { ...topics, [TOPIC]: TOPIC } : topics, {
    ...options,
    onConnect() {
      notify(ALL);
      options.onConnect?.();
    },
    onReset(topic) {
      if (topic === TOPIC) notify(ALL);
      else options.onReset?.(topic);
    },
    onChange(topic, key, value) {
      if (!hasTopic) notify(ALL);
      if (topic !== TOPIC) return options.onChange?.(topic, key, value);
      found[TOPIC]!.items.delete(key); // each feed keeps its own entries
      notify((value as Entry).Index, value as Entry);
    },
  });
  return found as { [Name in keyof T]: Items<T[Name]> };
}

/** A folded entry gets a new ID as it grows, but keeps this. */
const originOf = (entry: Entry) =>
  JSON.stringify([entry.FirstTime ?? entry.Time, entry.Kind, entry.Key, entry.Node, entry.ServiceID, entry.CheckID]);

function merged(known: Entry[], added: Entry[]): Entry[] {
  const ids = new Set(added.map((entry) => entry.ID));
  const grown = new Set(added.filter((entry) => entry.Count).map(originOf));
  const kept = known.filter((entry) => !ids.has(entry.ID) && !(grown.size && grown.has(originOf(entry))));
  return [...kept, ...added].sort((a, b) => a.Index - b.Index);
}

export class Feed {
  /** Undefined until the first response for the current filter. */
  #page = $state.raw<Page>();
  failing = $state.raw<Failing[]>([]);
  /** For a past range, the last changes of health before it, oldest first. */
  earlier = $state.raw<Entry[]>([]);
  problem = $state("");

  /** The lowest index that the stream has announced since the last request. */
  #announced = Infinity;
  #isBusy = false;
  #abort = new AbortController();
  /** The most entries to keep. It grows with each older page. */
  #keptMax = 0;

  /** `filter` is reactive. `withFailing`: also load the checks that fail now, for the axis. */
  constructor(
    readonly filter: () => Filter,
    readonly options: { limit?: number; withFailing?: boolean } = {},
  ) {
    const asked = $derived(JSON.stringify(filter()));
    $effect(() => {
      void asked;
      if (!agent.hasTimeline) return;
      const listener = (index: number) => void this.#update(index);
      untrack(() => {
        this.#page = undefined;
        this.failing = [];
        this.earlier = [];
        this.#abort = new AbortController();
        this.#isBusy = false;
        listener(ALL);
      });
      listeners.add(listener);
      return () => {
        listeners.delete(listener);
        this.#abort.abort();
      };
    });
  }

  /** Oldest first. */
  readonly entries = $derived.by(() => {
    const { key } = this.filter();
    return (this.#page?.Entries ?? []).filter((entry) => !key || entry.Key === key || (entry.Prefix && key.startsWith(entry.Key ?? "")));
  });

  get isReady(): boolean {
    return this.#page !== undefined;
  }

  /** The time of the oldest loaded entry, if the range has older ones. */
  get cutAtMs(): number | undefined {
    const oldest = this.#page?.More && this.#page.Entries[0];
    return oldest ? timeOf(oldest) : undefined;
  }

  async loadOlder(): Promise<void> {
    const before = this.#page?.Entries[0]?.ID;
    const older = await this.#ask({ before });
    if (!this.#page || this.#page.Entries[0]?.ID !== before) return;
    this.#keptMax += older.Entries.length;
    this.#page = { ...older, Entries: merged(older.Entries, this.#page.Entries) };
  }

  async #ask(cursor: Query): Promise<Page> {
    const query = { ...queryOf(this.filter()), limit: this.options.limit ?? PAGE_MAX, ...cursor };
    return (await get<Page>("/v1/timeline", query, { signal: this.#abort.signal })).value;
  }

  async #update(index: number): Promise<void> {
    this.#announced = Math.min(this.#announced, index);
    if (this.#isBusy) return;
    const { signal } = this.#abort;
    this.#isBusy = true;
    while (this.#announced < Infinity) {
      const from = this.problem ? ALL : this.#announced;
      this.#announced = Infinity;
      try {
        if (from === ALL || !(await this.#loadFrom(from))) await this.#loadAll();
        this.problem = "";
      } catch (problem) {
        if (!signal.aborted) this.problem = problemText(problem);
      }
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      if (signal.aborted) return;
    }
    this.#isBusy = false;
  }

  /** Adds the entries from this index on. Returns false if all must be loaded again. */
  async #loadFrom(index: number): Promise<boolean> {
    const newer = await this.#ask({ after: `${index - 1}-999999999` });
    if (!this.#page || newer.More) return false;
    const entries = merged(this.#page.Entries, newer.Entries);
    const More = this.#page.More || entries.length > this.#keptMax;
    this.#page = { ...newer, More, Entries: entries.slice(-this.#keptMax) };
    return true;
  }

  async #loadAll(): Promise<void> {
    [this.#page, this.failing, this.earlier] = await Promise.all([this.#ask({}), this.#askFailing(), this.#askEarlier()]);
    this.#keptMax = 2 * (this.options.limit ?? PAGE_MAX);
  }

  get #hasBars(): boolean {
    const { service, node, prefix, kind } = this.filter();
    const hasChecks = (service || node || prefix === undefined) && (!kind || kind.split(",").includes("check"));
    return !!(this.options.withFailing && hasChecks);
  }

  /** A check that failed throughout a past range may pass now. Removals end a failure, too. */
  async #askEarlier(): Promise<Entry[]> {
    const { untilMs, rangeMs, kind } = this.filter();
    if (!untilMs || !this.#hasBars) return [];
    const fromMs = untilMs - rangeMs;
    const health = GROUPS.health.filter((each) => !kind || kind.split(",").includes(each));
    const page = await this.#ask({ since: undefined, until: new Date(fromMs).toISOString(), kind: [...health, ...GROUPS.catalog].join(",") });
    return page.Entries.filter((entry) => timeOf(entry) < fromMs);
  }

  /** A check that has failed for longer than the range has no entry in it. */
  async #askFailing(): Promise<Failing[]> {
    if (!this.#hasBars) return [];
    const { service, node } = this.filter();
    const ask = (state: string) => get<Failing[]>("/v1/timeline/checks", { service, node, state }, { signal: this.#abort.signal });
    return (await Promise.all([ask("critical"), ask("warning")])).flatMap(({ value }) => value);
  }
}
