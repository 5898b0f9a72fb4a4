import { get } from "../../lib/api";
import type { Api } from "../../lib/schema";

/** A member of the gossip pool. */
export type Member = Api["MemberObject"];

export const readMembers = async (): Promise<Member[]> => (await get<Member[] | null>("/v1/agent/members")).value ?? [];

const STATUSES = ["failed", "alive", "leaving", "left", "failed"] as const;

/** The API's status codes: 0 none, 1 alive, 2 leaving, 3 left, 4 failed. */
export const statusOf = (member: Member) => STATUSES[member.Status] ?? "failed";
