/**
 * Texts in the user's language. Each page has its own table, so that a page is one folder:
 *
 *     const t = words({ found: "{n} {n|key|keys}" }, { found: "{n} 个键" });
 *     t("found", { n: 3 });
 */

import { createSubscriber } from "svelte/reactivity";

export type Language = "en" | "zh";

const SETTING = "registry.language";

function preferred(): Language {
  const chosen = localStorage.getItem(SETTING);
  if (chosen === "en" || chosen === "zh") return chosen;
  return (navigator.languages[0] ?? "en").toLowerCase().startsWith("zh") ? "zh" : "en";
}

export let language: Language = preferred();

let update = (): void => {};
const subscribe = createSubscriber((changed) => {
  update = changed;
});

/** The reactive form of `language`, as a tag for the `lang` attribute. */
export function languageTag(): string {
  subscribe();
  return language === "zh" ? "zh-Hans" : "en";
}

/** Switches the language without a reload, which would lose the drafts. */
export function choose(chosen: Language): void {
  localStorage.setItem(SETTING, chosen);
  language = chosen;
  update();
}

export type Values = Record<string, string | number>;

export function words<T extends Record<string, string>>(en: T, zh: Record<keyof T, string>) {
  return (name: keyof T, values: Values = {}): string => fill((language === "zh" ? zh : en)[name], values);
}

/** `{n}` is the value, `{n|one|many}` the first text if it is 1, else the second. */
function fill(text: string, values: Values): string {
  return text.replace(/\{(\w+)(?:\|([^|}]*)\|([^}]*))?\}/g, (_, name: string, one, many) => {
    const value = values[name] ?? "";
    if (one !== undefined) return value === 1 ? one : many;
    return typeof value === "number" ? value.toLocaleString(language) : value;
  });
}
