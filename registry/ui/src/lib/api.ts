/** The one client of the HTTP API: every request of the UI passes here. Pages write by `write.svelte.ts`. */

import { untrack } from "svelte";
import { denialOf } from "./access/denials";
import { identity, revoke, type Identity } from "./access/identity.svelte";
import { prefix } from "./base";
import { leader, leaderText } from "./leader.svelte";
import { escaped } from "./paths";
import { pulse, UNREACHED } from "./pulse.svelte";
import { router } from "./router.svelte";
import type { Api } from "./schema";
import { words } from "./words";

export { path } from "./paths";

const t = words({ silent: "The agent does not answer" }, { silent: "代理没有响应" });

export type Query = Record<string, string | number | boolean | undefined>;

/** A response body, and the index from which a blocking read or a stream continues. */
export interface Answer<T> {
  value: T;
  index: number;
}

/** An error response. `status` is 0 if no agent answered. To show it, use `problemText`. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    text: string,
    readonly headers?: Headers,
  ) {
    super(text);
  }

  /** For a write: whether it may have been made, because its answer was lost here, at a proxy or at the agent. */
  get isOutcomeUnknown(): boolean {
    return [0, ...UNREACHED].includes(this.status) || this.headers?.get("X-Registry-Error") === "outcome-unknown";
  }
}

const FORBIDDEN = 403;
const TOKEN_HEADER = "X-Consul-Token";
const UNAVAILABLE = 503;
export const OWN_TOKEN = "/v1/acl/token/self";
const STREAM = "/v1/stream";

/** Reads that have no stale form, and writes that the agent carries out itself. */
const LEADER_ONLY = /^\/v1\/(internal\/ui\/(cluster|external-checks)|operator\/autopilot\/(state|health)|acl\/suggest|release\/plan)/;
const WITHOUT_LEADER = /^\/v1\/(agent|event)\//;

/** A read that takes this long may be waiting for a leader. */
const SLOW_MS = 1000;
/** Checks run one at a time, so one that hangs must end. An agent without servers needs 14 s. */
const CHECK_LIMIT_MS = 30_000;
/** The time limits for the start of a response. The agent holds a blocking read for five minutes and a bit. */
const LIMIT_MS = 60_000;
const BLOCKING_LIMIT_MS = 360_000;

const isBlocking = (target: string, query: Query): boolean => !!query["index"] && !target.startsWith(STREAM);

const isLeaderless = (): boolean => untrack(() => leader.outage !== null);
const isServerError = (problem: unknown): boolean => problem instanceof ApiError && problem.status >= 500;

export const isDenied = (problem: unknown): problem is ApiError =>
  problem instanceof ApiError && problem.status === FORBIDDEN;

/** The API gives this answer for an unknown token, and also for a missing policy. */
export const isAclMissing = (problem: unknown): boolean => isDenied(problem) && problem.message.includes("ACL not found");

/** The options of a request with another token than the signed-in one. */
export const withToken = (secret: string): RequestInit => ({ headers: { [TOKEN_HEADER]: secret } });

export function address(target: string, query: Query = {}): string {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined && value !== false);
  const text = pairs
    .map(([name, value]) =>
      value === true ? name : `${name}=${escaped(String(value))}`,
    )
    .join("&");
  return text ? `${target}${target.includes("?") ? "&" : "?"}${text}` : target;
}

/** Adds the shown datacenter to the query, except for requests about the agent itself. */
function withDatacenter(target: string, query: Query): Query {
  const datacenter = untrack(() => router.place.datacenter);
  return !datacenter || target.startsWith("/v1/agent/") ? query : { dc: datacenter, ...query };
}

let checking: { caller: Identity; datacenter: string; done: Promise<void> } | undefined;

/** Asks whether there is a leader, and tells `leader`. A failure changes nothing. */
export function checkLeader(): Promise<void> {
  const [caller, datacenter] = untrack(() => [identity(), router.place.datacenter] as const);
  if (checking?.caller === caller && checking.datacenter === datacenter) return checking.done;
  const done: Promise<void> = exchange("GET", "/v1/internal/ui/leader", { stale: true }, { signal: AbortSignal.timeout(CHECK_LIMIT_MS) })
    .then(async (response) => leader.report(datacenter, (await response.json()) as Api["LeaderObject"]))
    .catch(() => {})
    .finally(() => checking?.done === done && (checking = undefined));
  checking = { caller, datacenter, done };
  return done;
}

/** Reads. Throws `ApiError` for every status from 400 up. Without a leader, it gets stale data. */
export const request = (target: string, query: Query = {}, init: RequestInit = {}): Promise<Response> => read("GET", target, query, init);

/** The reads that have a body, with their methods. A transaction must have no verb that writes. */
const INQUIRIES = { "/v1/acl/explain": "POST", "/v1/release/plan": "PUT", "/v1/txn": "PUT" };

export const inquire = (target: keyof typeof INQUIRIES, body: unknown): Promise<Response> => read(INQUIRIES[target], target, {}, withBody(body));

/** Bytes and strings are sent unchanged, and other values as JSON. */
export function withBody(body: unknown): RequestInit {
  const isRaw = body === undefined || typeof body === "string" || body instanceof Uint8Array;
  return isRaw ? { body: body as BodyInit | undefined } : { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
}

/** Only for `Writer` and for signing in and out. Without a leader, it fails at once. */
export async function unguardedWrite(method: string, target: string, query: Query, init: RequestInit): Promise<Response> {
  if (isLeaderless() && !WITHOUT_LEADER.test(target)) {
    const { signal } = untrack(identity).requests;
    await checkLeader(); // it may just have come back
    signal.throwIfAborted();
    if (isLeaderless()) throw new ApiError(UNAVAILABLE, leaderText("noWrite"));
  }
  return exchange(method, target, query, init).catch((problem) => {
    if (isServerError(problem)) void checkLeader();
    throw problem;
  });
}

/** Starts again with stale data if the leader turns out to be lost: the agent would hold the read. */
async function read(method: string, target: string, query: Query, init: RequestInit): Promise<Response> {
  if (isLeaderless()) {
    if (LEADER_ONLY.test(target)) throw new ApiError(UNAVAILABLE, leaderText("noRead"));
    return exchange(method, target, { ...query, stale: true }, init);
  }
  const caller = untrack(identity);
  const { change } = leader;
  const held = new AbortController();
  const abort = () => held.abort();
  change.addEventListener("abort", abort);
  const timer = isBlocking(target, query) ? undefined : setInterval(checkLeader, SLOW_MS);
  try {
    return await exchange(method, target, query, { ...init, signal: AbortSignal.any([held.signal, ...(init.signal ? [init.signal] : [])]) });
  } catch (problem) {
    if (isServerError(problem)) await checkLeader();
    if (!change.aborted || init.signal?.aborted || caller.requests.signal.aborted) throw problem;
  } finally {
    clearInterval(timer);
    change.removeEventListener("abort", abort);
  }
  return read(method, target, query, init);
}

async function exchange(method: string, target: string, query: Query, init: RequestInit): Promise<Response> {
  const headers = new Headers(init.headers);
  const caller = untrack(identity);
  if (caller.token && !headers.has(TOKEN_HEADER)) headers.set(TOKEN_HEADER, caller.token.secret);
  // No form of another site can send this header, so no such form can write.
  if (method !== "GET") headers.set("X-Requested-With", "registry-ui");
  const late = new AbortController();
  const timer = setTimeout(() => late.abort("late"), isBlocking(target, query) ? BLOCKING_LIMIT_MS : LIMIT_MS);
  let response: Response;
  try {
    response = await fetch(prefix + address(target, withDatacenter(target, query)), {
      ...init,
      method,
      headers,
      signal: AbortSignal.any([caller.requests.signal, late.signal, pulse.silence, ...(init.signal ? [init.signal] : [])]),
      credentials: "same-origin", // a proxy may ask for a password or a cookie
      cache: "no-store",
    });
  } catch (problem) {
    if (problem instanceof DOMException && problem.name === "AbortError") throw problem;
    throw new ApiError(0, t("silent"));
  } finally {
    clearTimeout(timer);
  }
  pulse.hear(response);
  if (!response.ok) {
    const text = (await response.text()).trim() || response.statusText || String(response.status);
    const problem = new ApiError(response.status, (response.status === FORBIDDEN && denialOf(response)) || text, response.headers);
    if (caller.token?.secret === headers.get(TOKEN_HEADER) && isAclMissing(problem)) {
      // Only the token's own endpoint in the agent's datacenter proves that it is revoked.
      const isProof = target === OWN_TOKEN && !withDatacenter(target, query)["dc"];
      if (!isProof) await get(OWN_TOKEN, { dc: undefined }).catch(() => {});
      else if (caller === identity()) revoke();
    }
    throw problem;
  }
  return response;
}

export async function get<T>(
  target: string,
  query: Query = {},
  init: RequestInit = {},
): Promise<Answer<T>> {
  const response = await request(target, query, init);
  const index = Number(response.headers.get("X-Consul-Index") ?? 0);
  return { value: (await response.json()) as T, index };
}

/** The value is null if the feature is turned off. */
export function getIfSupported<T>(...request: Parameters<typeof get>): Promise<{ value: T | null }> {
  return get<T>(...request).catch((problem) => {
    if (problem instanceof ApiError && problem.status === 404) return { value: null };
    throw problem;
  });
}
