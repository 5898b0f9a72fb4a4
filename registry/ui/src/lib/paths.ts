/** Builds paths. Every name that goes into the path of a request or of a page passes `path`. */

const isDots = (segment: string) => segment === "." || segment === "..";

/** In a name that is not UTF-8, a lone surrogate stands for a byte. A URL can carry it, but JSON cannot. */
const BYTE = /([\udc80-\udcff])/u;
const BYTE_BASE = 0xdc00;

export const hasBytes = (name: string): boolean => BYTE.test(name);

export function nameOfBytes(bytes: Uint8Array): string {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return Array.from(bytes, (byte) => String.fromCharCode(byte < 0x80 ? byte : BYTE_BASE + byte)).join("");
  }
}

const escapedPart = (part: string): string => (hasBytes(part) ? `%${(part.charCodeAt(0) - BYTE_BASE).toString(16)}` : encodeURIComponent(part));

/** Also escapes the apostrophe, so that a URL is safe between the quotes of a shell command. */
export const escaped = (text: string): string => text.split(BYTE).map(escapedPart).join("").replaceAll("'", "%27");

/**
 * Returns a fixed start, followed by escaped names: `path("/v1/kv", key)`.
 *
 * Browsers and proxies remove empty segments, `.` and `..`, even as `%2E%2E`. So the slashes around
 * such a segment are escaped; the agent and the router decode a path before they read it.
 */
export function path(start: string, ...names: string[]): string {
  for (const name of names) {
    const segments = name.split("/");
    const isFragile = segments.some(isDots) || segments.slice(0, -1).includes("");
    start += (isDots(name) ? "%2F" : "/") + segments.map(escaped).join(isFragile ? "%2F" : "/");
  }
  return start;
}
