/** Formats times and sizes. */

import { language } from "./words";

const relative = {
  en: new Intl.RelativeTimeFormat("en", { numeric: "auto" }),
  zh: new Intl.RelativeTimeFormat("zh", { numeric: "auto" }),
};

const STEPS: [number, Intl.RelativeTimeFormatUnit][] = [
  [60, "second"],
  [60, "minute"],
  [24, "hour"],
  [30, "day"],
  [12, "month"],
  [Infinity, "year"],
];

/** "3 minutes ago". */
export function ago(time: number | Date, now = Date.now()): string {
  let value = (Number(time) - now) / 1000;
  for (const [size, unit] of STEPS) {
    if (Math.abs(value) < size) return relative[language].format(Math.round(value), unit);
    value /= size;
  }
  return "";
}

/** "11 minutes": a whole number of the largest unit that fits twice. */
export function duration(seconds: number): string {
  let value = Math.max(0, seconds);
  for (const [size, unit] of STEPS) {
    if (value < 2 * size) return Math.floor(value).toLocaleString(language, { style: "unit", unit, unitDisplay: "long" });
    value /= size;
  }
  return "";
}

export const clock = (ms: number): string => new Date(ms).toLocaleTimeString(language, { hourCycle: "h23" });

export const day = (ms: number): string => new Date(ms).toLocaleDateString(language, { month: "short", day: "numeric" });

/** The time of day, with the date unless it is today. */
export const moment = (ms: number): string => (day(ms) === day(Date.now()) ? clock(ms) : `${day(ms)} ${clock(ms)}`);

export function bytes(count: number): string {
  if (count < 1024) return `${count.toLocaleString(language)} B`;
  const power = Math.min(Math.floor(Math.log2(count) / 10), 4);
  const value = count / 1024 ** power;
  return `${value.toLocaleString(language, { maximumFractionDigits: 1 })} ${"KMGT"[power - 1]}iB`;
}

export const collator = new Intl.Collator(language, { numeric: true });
