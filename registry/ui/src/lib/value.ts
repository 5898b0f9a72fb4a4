/** Conversions of values between Base64, bytes and text. */

export type Format = "json" | "yaml" | "toml" | "hcl" | "plain";
export const FORMATS: readonly Format[] = ["json", "yaml", "toml", "plain"];

const CHUNK = 0x8000;

export const bytesOf = (base64: string | null): Uint8Array<ArrayBuffer> =>
  Uint8Array.from(atob(base64 ?? ""), (each) => each.charCodeAt(0));

export function base64Of(bytes: Uint8Array): string {
  let text = "";
  for (let at = 0; at < bytes.length; at += CHUNK) {
    text += String.fromCharCode(...bytes.subarray(at, at + CHUNK));
  }
  return btoa(text);
}

export const encoded = (text: string): Uint8Array<ArrayBuffer> => new TextEncoder().encode(text);

/** Decodes UTF-8 text. Returns null for binary data. */
export function textOf(bytes: Uint8Array): string | null {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Decodes a user's file as its byte order mark says, or else as UTF-8. Returns null if it is no such text. */
export async function textOfFile(file: Blob): Promise<string | null> {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()] ?? "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    return null;
  }
}

const ENDINGS: Record<string, Format> = { json: "json", yaml: "yaml", yml: "yaml", toml: "toml" };

/** Guesses the format from the key's extension, else from the content. */
export function formatOf(key: string, text: string): Format {
  const named = ENDINGS[key.slice(key.lastIndexOf(".") + 1).toLowerCase()];
  if (named) return named;
  if (/^\s*[[{]/.test(text) && isJson(text)) return "json";
  if (/^\s*(\[[\w."-]+\]|[\w."-]+\s*=\s*["'\d[{tf].*)\s*$/m.test(text) && text.includes("\n")) return "toml";
  if (/^(---|[\w."-]+:(\s.*)?)$/m.test(text) && text.trim().includes("\n")) return "yaml";
  return "plain";
}

function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns the line ending that all lines of the text have, or null if it has none, or several kinds. */
export function lineEndOf(text: string): "\n" | "\r\n" | null {
  if (!text.includes("\r\n")) return text.includes("\n") ? "\n" : null;
  return /(^|[^\r])\n|\r(?!\n)/.test(text) ? null : "\r\n";
}

/** Returns an edited text with the line ending of `original`, if that has one. */
export function withLineEndsOf(original: string, edited: string): string {
  const end = lineEndOf(original);
  return end ? edited.replace(/\r?\n/g, end) : edited;
}

/** Hands bytes to the browser to be saved as a file. */
export function download(name: string, content: BlobPart): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([content]));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}
