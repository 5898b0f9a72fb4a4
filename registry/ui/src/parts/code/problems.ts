/** Finds syntax errors. The parsers load on first use. */

import { language } from "../../lib/words";
import type { Format } from "../../lib/value";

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
      return jsonProblem(text, (problem as Error).message);
    }
  },
  yaml: async (text) => {
    const { loadAll, YAMLException } = await import("js-yaml");
    try {
      loadAll(text);
      return null;
    } catch (problem) {
      if (!(problem instanceof YAMLException)) throw problem;
      // Applications may define their own tags.
      if (/^unknown \w+ tag/.test(problem.reason)) return null;
      return { message: problem.reason, from: problem.mark?.position ?? 0 };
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

/** Returns the first syntax error, or null if the text is valid or empty. */
export const check = async (text: string, format: Format): Promise<Problem | null> =>
  text.trim() ? CHECKS[format](text) : null;

const firstLine = (text: string): string => text.split("\n", 1)[0] ?? "";

/** Extracts the position from a JSON error message. Its format differs between browsers. */
function jsonProblem(text: string, message: string): Problem {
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
