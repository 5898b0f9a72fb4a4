/** Signing in and out. */

import { get, isAclMissing, OWN_TOKEN, unguardedWrite, withToken } from "../api";
import { problemText } from "../refusals";
import { router } from "../router.svelte";
import type { Api } from "../schema";
import { say } from "../toasts.svelte";
import { words } from "../words";
import { Identity, identity, switchTo } from "./identity.svelte";
import { clear, save } from "./saved";

const t = words(
  { kept: "You are signed out, but the token of your login stays valid until it expires. {reason}" },
  { kept: "您已退出登录，但此次登录的令牌在过期前仍然有效。{reason}" },
);

/** A list of tokens may lack the secrets. The answer to a login has one. */
export type Token = Api["TokenObject"] & { SecretID: string };

/** Uses this token from now on, in all tabs. */
export function adopt({ SecretID, AccessorID, Name, Description, AuthMethod }: Token): void {
  // The description of a login is the same for everybody.
  const description = AuthMethod ? Name || AuthMethod : Description;
  const token = { secret: SecretID, accessor: AccessorID, description, isLogin: !!AuthMethod };
  save(token);
  switchTo(new Identity(token, false, identity().drafts));
}

/** Throws `ApiError` if the agent does not accept the secret. */
export async function signIn(secret: string): Promise<void> {
  const { value } = await get<Token>(OWN_TOKEN, { dc: undefined }, withToken(secret));
  adopt({ ...value, SecretID: secret });
}

/** After the end of a token, goes on without one in this tab. It is no sign-out, so other tabs keep their drafts. */
export function continueAnonymously(): void {
  switchTo(new Identity());
  router.go(router.to("overview"), { replace: true });
}

/**
 * Forgets the token in all tabs, and deletes it if a login has made it. Leaves the page, because its
 * URL may contain a private name.
 */
export function signOut(): void {
  const { token } = identity();
  clear();
  switchTo(new Identity());
  router.go(router.to("overview"), { replace: true });
  if (!token?.isLogin) return;
  // With `keepalive`, the user may close the tab at once.
  unguardedWrite("POST", "/v1/acl/logout", { dc: undefined }, { ...withToken(token.secret), keepalive: true }).catch((problem) => {
    if (!isAclMissing(problem) && problem.name !== "AbortError") say(t("kept", { reason: problemText(problem) }), { isProblem: true });
  });
}
