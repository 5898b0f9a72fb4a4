const HOURS = { d: 24, w: 7 * 24 };

/** A typed duration in the form that the API takes, which has no spaces, days or weeks: "1d 12h" is "24h12h". */
export const typedDuration = (text: string): string =>
  text
    .toLowerCase()
    .replace(/(?<![\d.])\s+|\s+(?![\d.\s])/g, "")
    .replace(/(\d*\.?\d+)([dw])(?![a-z])/g, (_, count: string, unit: keyof typeof HOURS) => `${Number(count) * HOURS[unit]}h`);
