/** A tokenizer for highlighting the HCL of access rules. */

import type { StreamParser } from "@codemirror/language";

export const hcl: StreamParser<null> = {
  name: "hcl",
  startState: () => null,
  token(stream) {
    if (stream.match(/^(?:#|\/\/).*/)) return "comment";
    if (stream.match(/^"(?:[^"\\]|\\.)*"?/)) return "string";
    if (stream.match(/^\w+/)) return stream.match(/^\s*=/, false) ? "propertyName" : "keyword";
    stream.next();
    return null;
  },
};
