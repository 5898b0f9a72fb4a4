/** Decodes event payloads for display. */

const decoder = new TextDecoder("utf-8", { fatal: true });
const CONTROL = /[\0-\x08\x0e-\x1f\x7f]/;

export interface Payload {
  text: string;
  isBinary: boolean;
}

/** Decodes Base64 to text, or to hexadecimal digits if the payload is binary. */
export function payloadOf(base64: string | null): Payload {
  const bytes = Uint8Array.from(atob(base64 ?? ""), (char) => char.charCodeAt(0));
  try {
    const text = decoder.decode(bytes);
    if (!CONTROL.test(text)) return { text, isBinary: false };
  } catch {
    // not UTF-8
  }
  const digits = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0"));
  return { text: digits.join(" "), isBinary: true };
}
