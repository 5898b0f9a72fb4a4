/** Reads keys out of files. */

import type { Wanted } from "./changes";
import type { Json } from "../../lib/json";
import { base64Of, encoded } from "../../lib/value";

const fieldOf = (object: Json, name: string): Json | undefined =>
  object.members?.findLast(([each, value]) => each === name && value.text !== "null")?.[1];

/** Recognizes the format of `registry kv export`. */
export const isExport = ({ items }: Json): boolean => !!items?.every((each) => fieldOf(each, "key")?.string !== undefined);

/**
 * Returns the keys of an export or a JSON object, and none for other content. Nested objects
 * become folders, strings are stored without their quotes, and other values as they are written.
 */
export function keysOf(content: Json, below: string): Wanted[] {
  if (isExport(content)) {
    return content.items!.map((each) => ({
      key: below + fieldOf(each, "key")!.string,
      value: fieldOf(each, "value")?.string ?? "",
      flags: fieldOf(each, "flags")?.text ?? 0,
    }));
  }
  return (content.members ?? []).flatMap(([name, value]) =>
    value.members
      ? keysOf(value, `${below}${name}/`)
      : [{ key: below + name, value: base64Of(encoded(value.string ?? value.text)), flags: 0 }],
  );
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
