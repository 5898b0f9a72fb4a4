/** Reads keys out of files. */

import type { Wanted } from "./changes";
import { base64Of, encoded } from "../../lib/value";

interface Exported {
  key: string;
  value?: string | null;
  flags?: number;
}

/** Recognizes the format of `registry kv export`. */
export const isExport = (content: unknown): content is Exported[] =>
  Array.isArray(content) && content.every((each) => typeof each?.key === "string");

/**
 * Returns the keys of an export or a JSON object, or null for other content. Nested objects
 * become folders, strings stay unchanged, and other values are stored as JSON.
 */
export function keysOf(content: unknown, below: string): Wanted[] | null {
  if (isExport(content)) {
    return content.map(({ key, value, flags }) => ({ key: below + key, value: value ?? "", flags: flags ?? 0 }));
  }
  if (typeof content !== "object" || content === null || Array.isArray(content)) return null;
  return Object.entries(content).flatMap(([name, value]) => {
    const key = below + name;
    const isFolder = typeof value === "object" && value !== null && !Array.isArray(value);
    if (isFolder) return keysOf(value, `${key}/`) ?? [];
    const text = typeof value === "string" ? value : JSON.stringify(value);
    return [{ key, value: base64Of(encoded(text)), flags: 0 }];
  });
}

/** Returns one key per file. Hidden files are skipped. */
export function keysOfFiles(files: readonly File[], below: string): Promise<Wanted[]> {
  const named = files.map((file) => ({ file, name: file.webkitRelativePath || file.name }));
  const seen = named.filter(({ name }) => !/(^|\/)\./.test(name));
  return Promise.all(
    seen.map(async ({ file, name }) => ({
      key: below + name,
      value: base64Of(new Uint8Array(await file.arrayBuffer())),
      flags: 0,
    })),
  );
}
