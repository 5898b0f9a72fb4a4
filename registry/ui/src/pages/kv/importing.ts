/** Reads keys out of files. */

import type { Wanted } from "./changes";
import type { Json } from "../../lib/json";
import { nameOfBytes } from "../../lib/paths";
import { base64Of, bytesOf, encoded } from "../../lib/value";
import { words } from "../../lib/words";

const t = words(
  {
    unknown: 'Entry {n} has no "value", but the unknown field "{name}".',
    base64: '"{name}" of entry {n} must be a string in base64.',
    key: 'Entry {n} must be an object with a "key" that is a string and not empty.',
    flags: '"flags" of entry {n} must be a whole number from 0 to 2^64 - 1.',
  },
  {
    unknown: '第 {n} 项没有 "value"，却有未知字段 "{name}"。',
    base64: '第 {n} 项的 "{name}" 必须是 base64 字符串。',
    key: '第 {n} 项必须是对象，且其 "key" 是非空字符串。',
    flags: '第 {n} 项的 "flags" 必须是 0 到 2^64 - 1 之间的整数。',
  },
);

const FIELDS = ["key", "key_base64", "flags", "value"];

const fieldOf = (object: Json, name: string): Json | undefined =>
  object.members?.findLast(([each, value]) => each.toLowerCase() === name && value.text !== "null")?.[1];

/** Recognizes the format of `registry kv export`. */
export const isExport = ({ items }: Json): boolean => !!items;

function base64Field(entry: Json, name: string, n: number): string {
  const text = (fieldOf(entry, name) ?? { string: "" }).string?.replace(/[\r\n]/g, "");
  if (text === undefined || text.length % 4 || !/^[A-Za-z0-9+/]*={0,2}$/.test(text)) throw new Error(t("base64", { n, name }));
  return base64Of(bytesOf(text)); // as the agent will return it
}

/** Reads the entry with the number `n` by the rules of `registry kv import`. Throws if it is invalid. */
function exportedKey(entry: Json, n: number, below: string): Wanted {
  const names = (entry.members ?? []).map(([name]) => name);
  const unknown = names.find((name) => !FIELDS.includes(name.toLowerCase()));
  if (unknown !== undefined && !names.some((name) => name.toLowerCase() === "value")) throw new Error(t("unknown", { n, name: unknown }));
  const value = base64Field(entry, "value", n);
  const flags = fieldOf(entry, "flags")?.text ?? "0";
  if (!/^\d+$/.test(flags) || BigInt(flags) >> 64n) throw new Error(t("flags", { n }));
  const decoded = nameOfBytes(bytesOf(base64Field(entry, "key_base64", n)));
  const given = (fieldOf(entry, "key") ?? { string: "" }).string;
  if (given === undefined || !(decoded || given)) throw new Error(t("key", { n }));
  return { key: below + (decoded || new TextDecoder("utf-8", { ignoreBOM: true }).decode(encoded(given))), value, flags };
}

/**
 * Returns the keys of an export or a JSON object, and none for other content. Nested objects
 * become folders, strings are stored without their quotes, and other values as they are written.
 */
export function keysOf(content: Json, below: string): Wanted[] {
  if (isExport(content)) return content.items!.map((each, at) => exportedKey(each, at + 1, below));
  return (content.members ?? []).flatMap(([name, value]) =>
    value.members
      ? keysOf(value, `${below}${name}/`)
      : [{ key: below + name, value: base64Of(encoded(value.string ?? value.text)), flags: 0 }],
  );
}

export const pathOf = (file: File): string => file.webkitRelativePath || file.name;

/** Whether a file is hidden inside a chosen folder, such as those of `.git`. It is not imported. */
export const isHidden = (file: File): boolean => pathOf(file).includes("/.");

/** Returns one key for each file that is not hidden. */
export function keysOfFiles(files: readonly File[], below: string): Promise<Wanted[]> {
  return Promise.all(
    files.filter((file) => !isHidden(file)).map(async (file) => ({
      key: below + pathOf(file),
      value: base64Of(new Uint8Array(await file.arrayBuffer())),
      flags: 0,
    })),
  );
}
