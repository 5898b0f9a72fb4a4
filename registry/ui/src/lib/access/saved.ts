/**
 * Keeps the sign-in for all tabs until the browser closes. README.md, "The sign-in", has the reasons.
 *
 * It is split into two halves that are useless alone: random bytes in a session cookie, and the
 * sign-in XOR those bytes in `localStorage`.
 */

import { base } from "../base";

export interface SignedIn {
  secret: string;
  accessor: string;
  description: string;
  /** Whether an auth method has made the token. */
  isLogin: boolean;
}

/** Cookies ignore the port, and `localStorage` the path. The name separates agents by both. */
const NAME = `registry.sign-in.${location.port}.${encodeURIComponent(base)}`;
const ATTRIBUTES = `Path=${base}; SameSite=Strict${location.protocol === "https:" ? "; Secure" : ""}`;

/** A cookie holds 4 kB. */
const DESCRIPTION_MAX = 200;

const encode = (bytes: Uint8Array) => btoa(String.fromCharCode(...bytes));
const decode = (text: string) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
const xor = (bytes: Uint8Array, pad: Uint8Array) => bytes.map((byte, at) => byte ^ (pad[at] ?? 0));

function readPad(): Uint8Array {
  const cookie = document.cookie.split("; ").find((each) => each.startsWith(`${NAME}=`));
  return decode(cookie?.slice(NAME.length + 1) ?? "");
}

/** Returns null if a half is missing, or if the halves do not match. */
export function load(): SignedIn | null {
  try {
    const bytes = xor(decode(localStorage.getItem(NAME) ?? ""), readPad());
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes)) as SignedIn;
  } catch {
    return null;
  }
}

/** If the browser refuses the cookie, nothing is saved, and the sign-in lasts for this page. */
export function save(token: SignedIn): void {
  const bytes = new TextEncoder().encode(JSON.stringify({ ...token, description: token.description.slice(0, DESCRIPTION_MAX) }));
  const pad = crypto.getRandomValues(new Uint8Array(bytes.length));
  document.cookie = `${NAME}=${encode(pad)}; ${ATTRIBUTES}`;
  if (document.cookie.includes(encode(pad))) localStorage.setItem(NAME, encode(xor(bytes, pad)));
}

/** A revoked token leaves an empty entry, by which other tabs know that they may keep their drafts. */
export function clear({ isRevoked = false } = {}): void {
  document.cookie = `${NAME}=; Max-Age=0; ${ATTRIBUTES}`;
  if (isRevoked) localStorage.setItem(NAME, "");
  else localStorage.removeItem(NAME);
}

export const isSignedOut = (): boolean => localStorage.getItem(NAME) === null;

/** Calls `changed` when another tab may have signed in or out. */
export function watch(changed: () => void): void {
  addEventListener("storage", ({ key }) => (key === NAME || key === null) && changed());
  // A page in the browser's back/forward cache gets no events.
  addEventListener("pageshow", ({ persisted }) => persisted && changed());
}
