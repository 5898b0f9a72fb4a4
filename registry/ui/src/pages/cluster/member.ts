import type { Api } from "../../lib/schema";

/** A member of the gossip pool. */
export type Member = Api["MemberObject"];

const STATUSES = ["failed", "alive", "leaving", "left", "failed"] as const;

/** The API's status codes: 0 none, 1 alive, 2 leaving, 3 left, 4 failed. */
export const statusOf = (member: Member) => STATUSES[member.Status] ?? "failed";
