/** Reads and writes tokens, policies and roles. One type describes all three. */

import { identity } from "../../lib/access/identity.svelte";
import { ApiError, get, isAclMissing, path } from "../../lib/api";
import type { Api } from "../../lib/schema";
import type { Send } from "../../lib/write.svelte";
import { t } from "./words";

const SINGULAR = { tokens: "token", policies: "policy", roles: "role" };

export type Kind = keyof typeof SINGULAR;
export const KINDS = Object.keys(SINGULAR) as Kind[];

export type Link = Api["AclLinkObject"];
export type Templated = Api["TemplatedPolicyObject"];

export type AclObject = Partial<Omit<Api["TokenObject"], "SecretID"> & Api["RoleObject"] & Api["PolicyObject"]> & { ExpirationTTL?: string };

export const idOf = (item: AclObject): string => item.AccessorID ?? item.ID ?? "";
export const titleOf = (item: AclObject): string => item.Name || item.Description || idOf(item);
export const isOwn = (item: AclObject): boolean => idOf(item) === identity().token?.accessor;

/** The anonymous token and the two built-in policies cannot be deleted. */
export const isBuiltIn = (item: AclObject): boolean => /^[0-]{35}[12]$/.test(idOf(item));

const urlOf = (kind: Kind, id: string) => path("/v1/acl", SINGULAR[kind], ...(id ? [id] : []));

/** Drops the secret of a token, so that no page holds it before the user asks. */
const withoutSecret = ({ SecretID: _, ...item }: AclObject & { SecretID?: string }): AclObject => item;

export const read = async (kind: Kind, id: string): Promise<AclObject> => withoutSecret((await get<AclObject>(urlOf(kind, id))).value);

/** Like `read`, but returns null for an object that has been deleted or has expired. */
export const find = (kind: Kind, id: string): Promise<AclObject | null> =>
  read(kind, id).catch((problem) => (isAclMissing(problem) || (problem instanceof ApiError && problem.status === 404) ? null : Promise.reject(problem)));

/** The entries of a list lack the rules. */
export const list = async (kind: Kind): Promise<AclObject[]> => (await get<AclObject[]>(path("/v1/acl", kind))).value.map(withoutSecret);

export async function readSecret(accessor: string): Promise<string> {
  const { SecretID } = (await get<Required<Api["TokenObject"]>>(urlOf("tokens", accessor))).value;
  if (SecretID === "<hidden>") throw new Error(t("secretDenied"));
  return SecretID;
}

/** Replaces the object with this ID, or with "" creates one. Returns it as `read` would. */
export const write = async (send: Send, kind: Kind, id: string, item: AclObject): Promise<AclObject> =>
  withoutSecret(await send<AclObject>("PUT", urlOf(kind, id), {}, item));

/** Makes a token with the same rights and a new secret. */
export const clone = async (send: Send, accessor: string): Promise<AclObject> => withoutSecret(await send<AclObject>("PUT", `${urlOf("tokens", accessor)}/clone`, {}, {}));

export const remove = (send: Send, kind: Kind, id: string): Promise<unknown> => send("DELETE", urlOf(kind, id));
