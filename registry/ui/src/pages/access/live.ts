import { loadRights } from "../../lib/access/rights";
import { get, path, type Answer } from "../../lib/api";
import { Latest } from "../../lib/connection.svelte";

/** Follows an ACL endpoint with blocking reads. Each change may also alter the caller's rights. */
export const followAcl = <T>(target: string): Latest<Answer<T>> =>
  new Latest<Answer<T>>(async (signal, last) => {
    const answer = await get<T>(path("/v1/acl", target), { index: last?.index }, { signal });
    // No page holds a secret before the user asks.
    if (target === "tokens") for (const token of answer.value as { SecretID?: string }[]) delete token.SecretID;
    void loadRights();
    return answer;
  }, PAUSE_MS);

/** Merges a burst of changes, such as many logins, into one read. */
const PAUSE_MS = 250;
