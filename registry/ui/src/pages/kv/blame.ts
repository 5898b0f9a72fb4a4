/** Finds the author of each line of a value by comparing its versions. */

import { language } from "../../lib/words";
import { authorOf, historyOf, type Version } from "./history";
import { bytesOf, textOf } from "../../lib/value";

export async function blame(key: string, index: number): Promise<string[]> {
  const [{ diff }, { Versions }] = await Promise.all([import("@codemirror/merge"), historyOf(key)]);
  const letters = new Map<string, string>();
  /** Maps each line to one character, so that the character diff compares lines. */
  const shorten = (text: string): string =>
    text
      .split(/\r?\n/)
      .map((line) => {
        if (!letters.has(line)) letters.set(line, String.fromCharCode(letters.size));
        return letters.get(line);
      })
      .join("");

  let before = "";
  let authors: Version[] = [];
  for (const version of Versions.filter((each) => each.Index <= index).reverse()) {
    const after = version.Deleted ? "" : shorten(textOf(bytesOf(version.Value)) ?? "");
    const next: Version[] = [];
    let from = 0;
    for (const { fromA, toA, fromB, toB } of diff(before, after)) {
      next.push(...authors.slice(from, fromA), ...Array<Version>(toB - fromB).fill(version));
      from = toA;
    }
    authors = [...next, ...authors.slice(from)];
    before = after;
  }
  return authors.map(shown);
}

function shown(version: Version): string {
  const time = version.Time && new Date(version.Time).toLocaleDateString(language);
  return [time, authorOf(version)].filter(Boolean).join(" ") || "?";
}
