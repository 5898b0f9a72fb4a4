/** The files of a release, and their conversion to text and back without changing a byte. */

import { get, path } from "../../../lib/api";
import type { Api } from "../../../lib/schema";
import { bytesOf, encoded, textOf } from "../../../lib/value";
import { isRestorable, withoutFlags, type Release } from "../releases";
import { t } from "./words";

export type Encoding = "UTF-8" | "ISO-8859-1" | "ASCII";

/** A binary file has no text. */
export interface File {
  digest: string;
  text: string | null;
  encoding: Encoding;
}

export interface Stored {
  files: Map<string, File>;
  /** The paths that differ from the directory that was last released. */
  edited: string[];
  /** Whether the manifest asks for ISO-8859-1. */
  isLatin: boolean;
}

const MANIFEST = "registry.yaml";
const isProperties = (name: string) => name.endsWith(".properties");

/** For a file that has only ASCII so far. Escapes in properties mean the same to each reader. */
export const defaultEncoding = (name: string, isLatin: boolean): Encoding =>
  isProperties(name) ? "ASCII" : isLatin && name !== MANIFEST && !name.endsWith("schema.json") ? "ISO-8859-1" : "UTF-8";

/** The release whose files the application is served. `releases` has the newest first. */
export const servedNumber = (releases: Release[], app: string): number | undefined =>
  releases.find((each) => isRestorable(each) && each.Changed.includes(app))?.Number;

export async function storedFiles(app: string, number: number): Promise<Stored> {
  const { value } = await get<Api["ReleaseContentObject"]>(path("/v1/release/info", String(number)), { app });
  const isLatin = /^encoding:\s*["']?iso-8859-1/m.test(value.Files[MANIFEST] ?? "");
  const files = new Map<string, File>();
  const add = (name: string, text: string, encoding: Encoding) => files.set(name, { digest: value.Digests[name] ?? "", text: textOf(encoded(text)), encoding });
  for (const [name, text] of Object.entries(value.Files)) add(name, text, /[^\0-\x7f]/.test(text) ? "UTF-8" : defaultEncoding(name, isLatin));
  // Not `TextDecoder`: its "iso-8859-1" is Windows-1252.
  for (const [name, base64] of Object.entries(value.Binary)) add(name, atob(base64), "ISO-8859-1");
  return { files, edited: value.Edited, isLatin };
}

/** Throws if the file cannot hold a character. */
export function bytesIn(encoding: Encoding, name: string, text: string): Uint8Array {
  if (encoding === "UTF-8") return encoded(text);
  const escaped = text.replace(encoding === "ASCII" ? /[^\0-\x7f]/g : /[^\0-\xff]/g, (character) => {
    if (!isProperties(name)) throw new Error(t("unwritable", { name, character }));
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
  return bytesOf(btoa(escaped));
}

export const differing = ({ files: a }: Stored, { files: b }: Stored): string[] =>
  [...new Set([...a.keys(), ...b.keys()])].filter((name) => a.get(name)?.digest !== b.get(name)?.digest).sort();

/** The line that an error is about, or 0. A schema judges merged values, so there it is a changed line with that name. */
export function lineOf(error: string, name: string, before: string, text: string): number {
  if (error.includes(`${name}: `) || error.startsWith(`${name}, `)) return Number(/\bline (\d+)/.exec(error)?.[1] ?? 0);
  const key = /: at (\/.*?): /.exec(error)?.[1]?.split("/").findLast((each) => /\D/.test(each));
  const old = new Set(before.split("\n"));
  return key ? text.split("\n").findIndex((line) => !old.has(line) && line.includes(key)) + 1 : 0;
}

/** By their names: the application's file for the last of these profiles, or else its first. */
export function fileFor(names: string[], app: string, profiles: string): string | undefined {
  const own = names.filter((each) => each.includes(app));
  const endings = [..."/-."].map((separator) => `${separator}${profiles.split(",").at(-1)}.`);
  return [...own, ...names].find((each) => endings.some((ending) => each.includes(ending))) ?? own[0];
}

/** An error of a plan, for somebody who has no command line. */
export function explained(error: string): string {
  const number = error.includes(" -retry") && /release (\d+)/.exec(error)?.[1];
  return number ? t("repeated", { number }) : withoutFlags(error);
}
