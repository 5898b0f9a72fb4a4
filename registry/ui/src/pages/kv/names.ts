/** Helpers for key names. A folder is a prefix that ends with a slash. */

export const isFolder = (name: string): boolean => !name || name.endsWith("/");

/** The folder that a user means by a typed name. */
export const asFolder = (typed: string): string => (isFolder(typed.trim()) ? typed.trim() : `${typed.trim()}/`);

/** The folder that a key or folder is in; "" is the top. */
export const parentOf = (name: string): string =>
  name.length > 1 ? name.slice(0, name.lastIndexOf("/", name.length - 2) + 1) : "";

/** Returns the name relative to its folder: `port`, `app/`. */
export const lastPart = (name: string): string => name.slice(parentOf(name).length);

/** Returns all parent folders, outermost first. */
export function above(name: string): string[] {
  const found: string[] = [];
  for (let folder = parentOf(name); folder; folder = parentOf(folder)) found.unshift(folder);
  return found;
}

/** Returns the direct child of `folder` that is or contains the key. */
export function childIn(folder: string, key: string): string {
  const end = key.indexOf("/", folder.length);
  return end < 0 ? key : key.slice(0, end + 1);
}
