/** The one client of the HTTP API: every request of the UI passes here. */

import { untrack } from "svelte";
import { denialOf } from "./access/denials";
import { Identity, identity, switchTo } from "./access/identity.svelte";
import { prefix } from "./base";
import { escaped } from "./paths";
import { router } from "./router.svelte";

export { path } from "./paths";

export type Query = Record<string, string | number | boolean | undefined>;

/** A response body, and the index from which a blocking read or a stream continues. */
export interface Answer<T> {
  value: T;
  index: number;
}

/** An error response. `status` is 0 if no agent answered. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    text: string,
  ) {
    super(text);
  }
}

const FORBIDDEN = 403;
const TOKEN_HEADER = "X-Consul-Token";
const OWN_TOKEN = "/v1/acl/token/self";

export const isDenied = (problem: unknown): problem is ApiError =>
  problem instanceof ApiError && problem.status === FORBIDDEN;

/** The API gives this answer for an unknown token, and also for a missing policy. */
export const isAclMissing = (problem: unknown): boolean => isDenied(problem) && problem.message.includes("ACL not found");

/** Uses this token from now on. Throws `ApiError` if the agent does not accept it. */
export async function signIn(secret: string): Promise<void> {
  const init = { headers: { [TOKEN_HEADER]: secret } };
  const { value } = await get<{ AccessorID: string; Description: string }>(OWN_TOKEN, { dc: undefined }, init);
  switchTo(new Identity({ secret, accessor: value.AccessorID, description: value.Description }));
}

/** Forgets the token, which stays valid. Leaves the page, because its URL may contain a private name. */
export function signOut(): void {
  switchTo(new Identity());
  router.go(router.to("overview"), { replace: true });
}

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

/** Sends a request. Throws `ApiError` for every status from 400 up. */
export async function request(
  method: string,
  target: string,
  query: Query = {},
  init: RequestInit = {},
): Promise<Response> {
  const headers = new Headers(init.headers);
  const caller = untrack(identity);
  if (caller.token) headers.set(TOKEN_HEADER, caller.token.secret);
  // No form of another site can send this header, so no such form can write.
  if (method !== "GET") headers.set("X-Requested-With", "registry-ui");
  let response: Response;
  try {
    response = await fetch(prefix + address(target, withDatacenter(target, query)), {
      ...init,
      method,
      headers,
      signal: AbortSignal.any([caller.requests.signal, ...(init.signal ? [init.signal] : [])]),
      credentials: "same-origin", // a proxy may ask for a password or a cookie
      cache: "no-store",
    });
  } catch (problem) {
    if (problem instanceof DOMException && problem.name === "AbortError") throw problem;
    throw new ApiError(0, "the agent does not answer");
  }
  if (!response.ok) {
    const text = (await response.text()).trim() || response.statusText || String(response.status);
    const problem = new ApiError(response.status, (response.status === FORBIDDEN && denialOf(response)) || text);
    if (caller.token && isAclMissing(problem)) {
      // Only the token's own endpoint in the agent's datacenter proves that it is revoked.
      const isProof = target === OWN_TOKEN && !withDatacenter(target, query)["dc"];
      if (!isProof) await get(OWN_TOKEN, { dc: undefined }).catch(() => {});
      else if (caller === identity()) switchTo(new Identity(null, true));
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
  const response = await request("GET", target, query, init);
  const index = Number(response.headers.get("X-Consul-Index") ?? 0);
  return { value: (await response.json()) as T, index };
}

/** Sends a value as JSON, or bytes unchanged. Returns the decoded response. */
export async function send<T = unknown>(
  method: "PUT" | "DELETE" | "POST",
  target: string,
  query: Query = {},
  body?: unknown,
): Promise<T> {
  const isRaw = body === undefined || body instanceof Blob || body instanceof Uint8Array;
  const sent = isRaw ? (body as BodyInit | undefined) : JSON.stringify(body);
  const headers = isRaw ? undefined : { "Content-Type": "application/json" };
  const response = await request(method, target, query, { body: sent ?? null, headers });
  const text = await response.text();
  return (text ? JSON.parse(text) : null) as T;
}
