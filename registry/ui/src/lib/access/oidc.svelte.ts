/** Sign-in by OpenID Connect. The tab leaves for the provider, which sends it to `oidc/callback`. */

import { get, unguardedWrite, withBody } from "../api";
import { base } from "../base";
import { problemText } from "../refusals";
import { router } from "../router.svelte";
import type { Api } from "../schema";
import { words } from "../words";
import { identity } from "./identity.svelte";
import { adopt, type Token } from "./session";

const t = words(
  {
    foreign: "That sign-in was not started in this tab. Sign in again.",
    refused: "The provider answered: {error}",
  },
  {
    foreign: "此次登录不是从本标签页发起的。请重新登录。",
    refused: "身份提供方返回：{error}",
  },
);

export type Method = Api["OidcMethodObject"];

/** A started sign-in. Only its tab has the nonce, so a link cannot sign a victim in as somebody else. */
interface Pending {
  AuthMethod: string;
  ClientNonce: string;
  State: string | null;
  /** The page to return to. */
  back: string;
}

const CALLBACK = `${base}oidc/callback`;
const PENDING = `registry.oidc.${base}`;

export const oidc = $state({
  /** Whether the provider's code is being exchanged for a token. */
  isFinishing: false,
  /** Why that has failed. */
  problem: "",
});

async function post<T>(step: string, body: object): Promise<T> {
  return (await unguardedWrite("POST", `/v1/acl/oidc/${step}`, { dc: undefined }, withBody(body))).json();
}

export const listMethods = async (): Promise<Method[]> => (await get<Method[]>("/v1/acl/oidc/methods", { dc: undefined })).value;

/** Leaves for the provider. Throws `ApiError`. */
export async function startLogin(AuthMethod: string): Promise<void> {
  const ClientNonce = crypto.getRandomValues(new Uint32Array(8)).join("-");
  const { AuthURL } = await post<{ AuthURL: string }>("auth-url", { AuthMethod, ClientNonce, RedirectURI: location.origin + CALLBACK });
  const State = new URL(AuthURL).searchParams.get("state");
  const pending: Pending = { AuthMethod, ClientNonce, State, back: location.pathname + location.search };
  sessionStorage.setItem(PENDING, JSON.stringify(pending));
  // Drafts exist only in this tab's memory. A new tab gets a copy of `sessionStorage`, and shares its sign-in.
  const tab = identity().drafts.size ? open(AuthURL) : null;
  if (!tab) return location.assign(AuthURL);
  tab.opener = null;
  sessionStorage.removeItem(PENDING);
}

/** Finishes a sign-in if the provider has sent the tab here. Call it before anything reads the router. */
export function finishLogin(): void {
  if (location.pathname !== CALLBACK) return;
  const answer = new URLSearchParams(location.search);
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? "null") as Pending | null;
  sessionStorage.removeItem(PENDING);
  router.go(pending?.back ?? base, { replace: true });
  oidc.isFinishing = true;
  redeem(answer, pending)
    .then(adopt, (problem) => (oidc.problem = problemText(problem)))
    .finally(() => (oidc.isFinishing = false));
}

async function redeem(answer: URLSearchParams, pending: Pending | null): Promise<Token> {
  // Checked first, so that a link cannot put its own text on the page.
  if (!pending || answer.get("state") !== pending.State) throw new Error(t("foreign"));
  const error = [answer.get("error"), answer.get("error_description")].filter(Boolean).join(": ");
  if (error) throw new Error(t("refused", { error }));
  const { AuthMethod, ClientNonce, State } = pending;
  // With `Issuer`, the server does not send one provider's code to another (RFC 9207).
  return post("callback", { AuthMethod, ClientNonce, State, Code: answer.get("code") ?? "", Issuer: answer.get("iss") ?? "" });
}
