/** The unreleased edits of an application. Like those of keys, they survive a reload only if access control is off. */

import { SvelteMap } from "svelte/reactivity";
import { identity } from "../../../lib/access/identity.svelte";
import { request } from "../../../lib/api";
import { router } from "../../../lib/router.svelte";
import { say } from "../../../lib/toasts.svelte";
import { base64Of } from "../../../lib/value";
import { exactly } from "../releases";
import { bytesIn, type Encoding } from "./files";
import { t } from "./words";

export interface Edit {
  /** The digest of the version that was edited; "" for a new file. */
  before: string;
  /** null deletes the file. */
  text: string | null;
  encoding: Encoding;
}

const PREFIX = "registry.files.";

// Also after the user has gone to another page.
addEventListener("beforeunload", (event) => {
  if ([...identity().store(sessionStorage).keys()].some((name) => name.startsWith(PREFIX))) event.preventDefault();
});

export class Draft {
  readonly edits: SvelteMap<string, Edit>;
  options = $state({ AllowDeletes: false, Retry: false, alone: false });
  message = $state("");
  readonly #name: string;
  readonly #store = identity().store(sessionStorage);
  #isFull = false;

  constructor(readonly app: string) {
    this.#name = `${PREFIX}${router.place.datacenter}/${app}`;
    this.edits = new SvelteMap(JSON.parse(this.#store.get(this.#name) ?? "[]"));
  }

  /** Without an edit, the file is as it is served. */
  set(name: string, edit?: Edit): void {
    if (edit) this.edits.set(name, edit);
    else this.edits.delete(name);
    if (!this.edits.size) return this.clear();
    try {
      this.#store.set(this.#name, JSON.stringify([...this.edits]));
    } catch {
      if (!this.#isFull) say(t("full"), { isProblem: true });
      this.#isFull = true;
    }
  }

  clear(): void {
    this.edits.clear();
    this.options = { AllowDeletes: false, Retry: false, alone: false };
    this.message = "";
    this.#store.delete(this.#name);
  }

  async send<T>(step: "plan" | "apply", more = {}): Promise<T> {
    const [edits, { alone, ...options }] = [[...this.edits], this.options];
    const Before = Object.fromEntries(edits.map(([name, { before }]) => [name, before]));
    const Binary = Object.fromEntries(edits.flatMap(([name, { text, encoding }]) => (text === null ? [] : [[name, base64Of(bytesIn(encoding, name, text))]])));
    const body = JSON.stringify({ Edit: { Application: this.app, Before }, Binary, Only: alone ? [this.app] : [], ...options, ...more });
    return exactly<T>(await request("PUT", `/v1/release/${step}`, {}, { body, headers: { "Content-Type": "application/json" } }));
  }
}
