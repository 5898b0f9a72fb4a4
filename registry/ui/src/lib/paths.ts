/** Builds paths. Every name that goes into the path of a request or of a page passes `path`. */

const isDots = (segment: string) => segment === "." || segment === "..";

/** Also escapes the apostrophe, so that a URL is safe between the quotes of a shell command. */
export const escaped = (text: string): string => encodeURIComponent(text).replaceAll("'", "%27");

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
