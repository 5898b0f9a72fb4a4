/**
 * The agent's event stream: the state of a topic as a map that follows every change.
 *
 * A page calls `follow` once with all its topics, so it has one connection.
 */

import { SvelteMap } from "svelte/reactivity";
import { loadRights } from "./access/rights";
import { isDenied, request } from "./api";
import { keepCurrent, type Report } from "./connection.svelte";
import { router } from "./router.svelte";

/** The agent confirms every 15 s that nothing has changed. */
const SILENCE_MS = 25_000;

/** How long a changed item is marked. */
const MARK_MS = 1600;

interface Change {
  Topic: string;
  Key: string;
  Value: unknown;
}

/** The items of one topic. They stay readable while the connection is lost. */
export class Items<T> {
  readonly items = new SvelteMap<string, T>();
  /** Keys of items that have just changed, to be marked for a moment. */
  readonly changed = new SvelteMap<string, true>();
  /** The whole state was received once. */
  ready = $state(false);

  values = $derived([...this.items.values()]);

  take(key: string, value: T | null): void {
    if (value === null) this.items.delete(key);
    else this.items.set(key, value);
    if (!this.ready) return;
    this.changed.set(key, true);
    setTimeout(() => this.changed.delete(key), MARK_MS);
  }
}

export interface Options {
  /**
   * Start after this index, without the initial state. With "now" each connection sends only
   * changes, so load the state in `onConnect`.
   */
  index?: number | "now";
  onConnect?: () => void;
  /** Called for each change, after it is applied to the items. */
  onChange?: (topic: string, key: string, value: unknown) => void;
  /** Called when changes may have been missed. The agent then sends all items again. */
  onReset?: (topic: string) => void;
}

/**
 * Follows topics of `/v1/stream` until the component that calls it is gone.
 *
 *     const { services } = follow<{ services: Service }>({ services: "services" });
 */
export function follow<T extends Record<string, unknown>>(
  topics: { [Name in keyof T]: string },
  options: Options = {},
): { [Name in keyof T]: Items<T[Name]> } {
  const found = {} as { [Name in keyof T]: Items<T[Name]> };
  const byTopic = new Map<string, Items<unknown>>();
  for (const name of Object.keys(topics) as (keyof T)[]) {
    const items = new Items<T[typeof name]>();
    found[name] = items;
    byTopic.set(topics[name], items as Items<unknown>);
  }
  const datacenter = router.place.datacenter;
  $effect(() => {
    const reader = new Reader(byTopic, datacenter, options);
    return keepCurrent((signal, report) => reader.read(signal, report));
  });
  return found;
}

class Reader {
  /** The event ID from which a new connection resumes. */
  #id = "";
  #isNew = true;
  /** Items not yet sent again after a reset. "ready" deletes those that remain. */
  #unconfirmed = new Map<string, Set<string>>();

  constructor(
    readonly topics: Map<string, Items<unknown>>,
    readonly datacenter: string,
    readonly options: Options,
  ) {
    // The page has already loaded the state at this index.
    if (typeof options.index === "number") for (const items of topics.values()) items.ready = true;
  }

  /** Reads until the connection ends, and then throws. */
  async read(signal: AbortSignal, report: Report): Promise<void> {
    const query = { dc: this.datacenter || undefined, index: this.#id ? undefined : this.options.index };
    const headers: HeadersInit = this.#id ? { "Last-Event-ID": this.#id } : {};
    const open = (topics: string[]) =>
      request(`/v1/stream?${topics.map((each) => `topic=${encodeURIComponent(each)}`).join("&")}`, query, { signal, headers });
    const topics = [...this.topics.keys()];
    const response = await open(topics).catch((error: unknown) => {
      // An agent that blocks its keys still shows the rest of a page.
      const others = topics.filter((each) => each !== "names:" && each !== "locks");
      if (!isDenied(error) || !error.message.includes("blocked") || !others.length) throw error;
      return open(others);
    });
    this.#isNew = true;
    if (!response.body) throw new Error("the agent sent nothing");
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const timer = setTimeout(() => void reader.cancel(), SILENCE_MS);
      const { done, value } = await reader.read().finally(() => clearTimeout(timer));
      if (done) throw new Error("the agent closed the connection");
      const events = (rest + value).split("\n\n");
      rest = events.pop() ?? "";
      for (const event of events) this.#take(event, report);
    }
  }

  #take(event: string, report: Report): void {
    const fields = new Map(
      event.split("\n").map((line) => {
        const at = line.indexOf(": ");
        return [line.slice(0, at), line.slice(at + 2)] as const;
      }),
    );
    const data = fields.get("data");
    if (data === undefined) return; // a comment that keeps the connection open
    const kind = fields.get("event");
    // A revoked token causes a problem, and changed rights cause a reset.
    if (kind === "problem" || (kind === "reset" && !this.#isNew)) void loadRights();
    if (kind === "problem") return report("stalled", (JSON.parse(data) as { Text: string }).Text);
    if (kind === "ready") {
      this.#finish(fields.get("id") ?? "");
      return report("live");
    }
    const change = JSON.parse(data) as Change;
    const items = this.topics.get(change.Topic);
    if (!items) return;
    if (kind === "reset") {
      this.#unconfirmed.set(change.Topic, new Set(items.items.keys()));
      this.options.onReset?.(change.Topic);
    } else {
      this.#unconfirmed.get(change.Topic)?.delete(change.Key);
      items.take(change.Key, change.Value);
      this.options.onChange?.(change.Topic, change.Key, change.Value);
    }
  }

  #finish(id: string): void {
    if (this.options.index !== "now") this.#id = id;
    if (this.#isNew) this.options.onConnect?.();
    this.#isNew = false;
    for (const [topic, keys] of this.#unconfirmed) {
      for (const key of keys) this.topics.get(topic)?.take(key, null);
    }
    this.#unconfirmed.clear();
    for (const items of this.topics.values()) items.ready = true;
  }
}
