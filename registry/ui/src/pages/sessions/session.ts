import { get } from "../../lib/api";
import type { Api } from "../../lib/schema";
import { t } from "./words";

export type Session = Api["SessionObject"];

/** The keys that a session holds: how many, and the first ones. */
export interface Locks {
  Count: number;
  Keys: string[];
}

export const NO_LOCKS: Locks = { Count: 0, Keys: [] };

/** How many requests wait for changes of the keys that a session holds. */
export async function waitsFor(session: Session): Promise<Map<string, number>> {
  const { value } = await get<Api["WaitObject"][]>("/v1/internal/ui/lock-waits", { session: session.ID });
  return new Map(value.map(({ Key, Count }) => [Key, Count]));
}

export const nameOf = (session: Session): string => session.Name || t("unnamed");

export const delayOf = (session: Session): string => `${session.LockDelay / 1e9} s`;

export function checksOf(session: Session): string[] {
  return [...(session.NodeChecks ?? []), ...(session.ServiceChecks ?? []).map((check) => check.ID)];
}
