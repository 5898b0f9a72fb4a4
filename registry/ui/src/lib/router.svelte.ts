/** The router: `/ui/DATACENTER/PAGE/NAME?filters`. The URL holds the whole view, so it can be shared. */

import { base } from "./base";
import { path } from "./paths";

export interface Place {
  /** "" until the agent has reported its datacenter. */
  datacenter: string;
  page: string;
  /** The decoded rest of the path: a service, a node, or a key with its slashes. */
  name: string;
  query: URLSearchParams;
}

/** The addresses of Consul's UI that differ from ours. Its tabs are parts of one page here. */
const CONSULS: [RegExp, string][] = [
  [/^([^/]*)\/acls\/?$/, "$1/access/tokens"],
  [/^([^/]*)\/acls\/(\w+)\/create$/, "$1/access/$2/new"],
  [/^([^/]*)\/acls\//, "$1/access/"],
  [/^([^/]*\/services\/[^/]+)\/(instances(\/.*)?|tags|topology|intentions|routing|upstreams)$/, "$1"],
  [/^([^/]*\/nodes\/[^/]+)\/(health-checks|service-instances|round-trip-time|rtt|lock-sessions|meta-?data)$/, "$1"],
];

const CONSULS_INSTANCE = /^[^/]*\/services\/[^/]+\/instances\/([^/]+\/[^/]+)/;

function read(): Place {
  const rest = location.pathname.startsWith(base) ? location.pathname.slice(base.length) : "";
  const ours = CONSULS.reduce((text, [pattern, own]) => text.replace(pattern, own), rest);
  const query = new URLSearchParams(location.search);
  const instance = CONSULS_INSTANCE.exec(rest)?.[1];
  if (instance && !query.has("open")) for (const name of ["instance", "open"]) query.set(name, decode(instance));
  const [datacenter = "", page = "", ...name] = decode(ours).split("/");
  return { datacenter, page, name: name.join("/"), query };
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

class Router {
  place = $state.raw<Place>(read());

  constructor() {
    addEventListener("popstate", () => (this.place = read()));
    document.addEventListener("click", (event) => this.#follow(event));
  }

  /** Returns the URL of a page, by default in the current datacenter. */
  to(page: string, name = "", query: Record<string, string> = {}, datacenter = ""): string {
    const names = [datacenter || this.place.datacenter, page, ...(name ? [name] : [])];
    const text = new URLSearchParams(query).toString();
    return path(base.slice(0, -1), ...names) + (text ? `?${text}` : "");
  }

  go(address: string, { replace = false } = {}): void {
    if (replace) history.replaceState(null, "", address);
    else history.pushState(null, "", address);
    this.place = read();
    if (!replace) scrollTo(0, 0);
  }

  /** Sets a query parameter to one or more values. "" removes it. */
  filter(name: string, value: string | string[]): void {
    const query = new URLSearchParams(this.place.query);
    query.delete(name);
    for (const each of [value].flat()) if (each) query.append(name, each);
    const text = query.toString();
    const { page, name: subject } = this.place;
    this.go((CONSULS_INSTANCE.test(location.pathname.slice(base.length)) ? this.to(page, subject) : location.pathname) + (text ? `?${text}` : ""), { replace: true });
  }

  /** Follows links inside the UI without a reload. */
  #follow(event: MouseEvent): void {
    const isPlain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey;
    const link = (event.target as Element | null)?.closest?.("a");
    if (!isPlain || event.defaultPrevented || !link || link.target || link.download) return;
    const url = new URL(link.href);
    const isOurs = url.origin === location.origin && url.pathname.startsWith(base);
    if (!isOurs || url.pathname.startsWith(`${base}panels/`)) return;
    event.preventDefault();
    this.go(url.pathname + url.search);
  }
}

export const router = new Router();
