/** Where a text breaks the rules of its format. The parsers are loaded when they are needed. */

import { language } from "../../../lib/words";
import type { Format } from "../value";

export interface Problem {
  message: string;
  /** Offset in the text. */
  from: number;
}

type Check = (text: string) => Promise<Problem | null>;

const CHECKS: Record<Format, Check> = {
  json: async (text) => {
    try {
      JSON.parse(text);
      return null;
    } catch (problem) {
      return told(text, (problem as Error).message);
    }
  },
  yaml: async (text) => {
    const { loadAll, YAMLException } = await import("js-yaml");
    try {
      loadAll(text, () => {});
      return null;
    } catch (problem) {
      if (!(problem instanceof YAMLException)) throw problem;
      // Tags have a meaning for those who read the value.
      if (problem.reason.startsWith("unknown tag")) return null;
      return { message: problem.reason, from: problem.mark.position };
    }
  },
  toml: async (text) => {
    const { parse, TomlError } = await import("smol-toml");
    try {
      parse(text);
      return null;
    } catch (problem) {
      if (!(problem instanceof TomlError)) throw problem;
      const from = offset(text, problem.line, problem.column);
      return { message: firstLine(problem.message).replace("Invalid TOML document: ", ""), from };
    }
  },
  hcl: async () => null, // the server validates rules
  plain: async () => null,
};

/** Null if the text is right, or empty: then it has no format yet. */
export const check = async (text: string, format: Format): Promise<Problem | null> =>
  text.trim() ? CHECKS[format](text) : null;

const firstLine = (text: string): string => text.split("\n", 1)[0] ?? "";

/** Browsers say where a mistake in JSON is at the end of their message, each in its own way. */
function told(text: string, message: string): Problem {
  const place = /line (\d+) column (\d+)/.exec(message);
  const at = /position (\d+)/.exec(message);
  let from = text.trimEnd().length; // "Unexpected end of JSON input"
  if (at) from = Number(at[1]);
  else if (place) from = offset(text, Number(place[1]), Number(place[2]));
  const plain = message.replace(/(, "?\.\.\..*| in JSON| at position| \(line| at line).*$/s, "").replace(/^JSON\.parse: /, "");
  return { message: language === "zh" ? `JSON：${plain}` : plain, from };
}

function offset(text: string, line: number, column: number): number {
  let start = 0;
  for (let at = 1; at < line; at++) start = text.indexOf("\n", start) + 1;
  return Math.min(start + column - 1, text.length);
}
