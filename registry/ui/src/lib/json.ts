/**
 * A user's JSON, with its numbers and the order of its members as written. `JSON.parse` would round
 * large numbers, turn 1.10 into 1.1, and move names such as "2" to the front.
 */

import type { Node } from "jsonc-parser";

/** A value with its text. Only an object has `members`, and only a list has `items`. */
export interface Json {
  text: string;
  /** The content, if the value is a string. */
  string?: string;
  members?: [name: string, value: Json][];
  items?: Json[];
}

/** Throws `SyntaxError` unless the text is JSON. */
export async function parsed(text: string): Promise<Json> {
  JSON.parse(text); // the library also reads broken JSON
  const { parseTree } = await import("jsonc-parser");
  const of = ({ type, offset, length, value, children = [] }: Node): Json => ({
    text: text.slice(offset, offset + length),
    ...(type === "string" && { string: value }),
    ...(type === "array" && { items: children.map(of) }),
    ...(type === "object" && { members: children.map(({ children: pair }) => [pair![0]!.value, of(pair![1]!)]) }),
  });
  return of(parseTree(text)!);
}

/** Returns the text indented anew. Only white space changes. */
export async function reformatted(text: string): Promise<string> {
  const { applyEdits, format } = await import("jsonc-parser");
  return applyEdits(text, format(text, undefined, { tabSize: 2, insertSpaces: true, insertFinalNewline: text.endsWith("\n") }));
}
