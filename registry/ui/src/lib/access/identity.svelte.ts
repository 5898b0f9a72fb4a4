/**
 * The signed-in token and all data that belongs to it. The data exists only in the memory of this
 * tab. The token is shared with other tabs by `saved.ts`.
 *
 * Signing in or out replaces the `Identity`. That aborts its requests and drops its data, and
 * `App.svelte` then creates all components again. Only a sign-out also drops the drafts.
 */

import { SvelteMap } from "svelte/reactivity";
import { agent } from "../agent.svelte";
import type { Api } from "../schema";
import { toasts } from "../toasts.svelte";
import { clear, isSignedOut, load, watch, type SignedIn } from "./saved";

/** Texts by name, such as drafts and recent items. */
export interface TextStore {
  get(name: string): string | undefined;
  set(name: string, text: string): void;
  delete(name: string): void;
  keys(): Iterable<string>;
}

export class Identity {
  readonly requests = new AbortController();
  /** The effective rules by datacenter; null if the request for them failed. */
  readonly rights = new SvelteMap<string, Api["ExplanationObject"] | null>();
  readonly #memory = new Map<string, string>();

  /** `isRevoked`: the previous token expired or was deleted while it was in use. */
  constructor(
    readonly token: SignedIn | null = null,
    readonly isRevoked = false,
    readonly drafts = new SvelteMap<string, string>(),
  ) {}

  /** Returns the browser's storage if access control is off, else this identity's memory. */
  store(storage: Storage, memory: TextStore = this.#memory): TextStore {
    if (agent.accessControl !== "off") return memory;
    return {
      get: (name) => storage.getItem(name) ?? undefined,
      set: (name, text) => storage.setItem(name, text),
      delete: (name) => storage.removeItem(name),
      keys: () => Object.keys(storage),
    };
  }
}

let current = $state.raw(new Identity(load()));

export const identity = (): Identity => current;

export function switchTo(next: Identity): void {
  current.requests.abort();
  toasts.length = 0;
  current = next;
}

/** Ends the sign-in in all tabs, because its token has expired or was deleted. */
export function revoke(): void {
  if (load()?.secret === current.token?.secret) clear({ isRevoked: true });
  switchTo(new Identity(null, true, current.drafts));
}

watch(() => {
  const token = load();
  if (isSignedOut()) {
    if (current.token || current.isRevoked) switchTo(new Identity());
  } else if (token?.secret !== current.token?.secret) switchTo(new Identity(token, !token, current.drafts));
});
