/**
 * Rewrites the agent's errors and warnings for the UI. The API keeps Consul's texts, and its advice
 * names the flags of commands.
 */

import { words } from "./words";

const t = words(
  {
    number: "“{a}” is not a whole number from 0 to 18446744073709551615",
    duration: "“{a}” is not a duration. Write it like 30m, 8h or 7d",
    large: "This has {a} bytes, and the agent takes at most {b} (the setting limits.{c}).",
    type: "to change the type, choose it under “Type”",
    secret: "is a secret: tick “Secret”",
    profile: "Change that in the profile {a}, or drop it on the tab “Overrides”",
    keepOwn: "press “Let them keep their own values”",
    force: "press “Continue anyway”",
    to: "roll back to release {a} on the tab “Releases”",
    releases: "the tab “Releases”",
    page: "the page of {a}",
    first: "set it first",
  },
  {
    number: "“{a}”不是 0 到 18446744073709551615 之间的整数",
    duration: "“{a}”不是有效的时长。请写成 30m、8h 或 7d",
    large: "内容有 {a} 字节，而代理最多接受 {b} 字节（设置项 limits.{c}）。",
    type: "如需更改类型，请在“类型”中选择",
    secret: "是机密：请勾选“机密”",
    profile: "请在配置档 {a} 中更改，或在“覆盖值”标签页中移除",
    keepOwn: "请按“让它们保留自己的值”",
    force: "请按“仍然继续”",
    to: "在“发布”标签页中回滚到发布 {a}",
    releases: "“发布”标签页",
    page: "{a} 的页面",
    first: "请先设置它",
  },
);

const REWRITES: [RegExp, Parameters<typeof t>[0] | null][] = [
  [/strconv\.\w+: parsing "(?<a>.*)": [a-z ]+/, "number"],
  [/(?:Request decode failed: )?time: (?:.* )?duration "(?<a>.*)"/, "duration"],
  [/Request body\((?<a>\d+) bytes\) too large, max size: (?<b>\d+) bytes\. See \S+#(?<c>\w+)\.?/, "large"],
  [/to change the type, write the value as JSON and pass -json/, "type"],
  [/is a secret: use -secret/, "secret"],
  [/Change that with -profile=(?<a>\S+), or drop it with `registry release unset`/, "profile"],
  [/add -keep-own/, "keepOwn"],
  [/set it in the same command/, "first"],
  [/run `registry release resume -force \S+`/, "force"],
  [/use -to=(?<a>\d+)/, "to"],
  [/`registry release list -app=\S+`/, "releases"],
  [/`registry release status (?<a>\S+)`/, "page"],
  [/\. To skip the wait, use -now|, or add -force/, null],
];

/** Text in quotes comes from a user or a program, and must be shown as it is. */
const QUOTED = /(?<quoted>"(?:[^"\\]|\\.)*"|(?<!\w)'[^']*'(?!\w)|“[^”]*”)/;

export const inOwnWords = (text: string): string =>
  REWRITES.reduce(
    (result, [pattern, name]) =>
      result.replace(new RegExp(`${QUOTED.source}|${pattern.source}`, "g"), (...match) => match.at(-1).quoted ?? (name ? t(name, match.at(-1)) : "")),
    text,
  );

/** Returns the text that a page shows for a thrown value. */
export const problemText = (problem: unknown): string => inOwnWords(problem instanceof Error ? problem.message : String(problem));
