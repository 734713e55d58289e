// Keys and values are bytes. This converts them to and from base64 and readable text, and computes ranges.

/** Bytes as the JSON gateway writes them. It omits empty ones. */
export type Base64 = string;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function utf8(text: string): Uint8Array {
  return encoder.encode(text);
}

export function fromBase64(text: Base64 | undefined): Uint8Array {
  const binary = atob(text ?? "");
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

export function toBase64(bytes: Uint8Array): Base64 {
  let binary = "";
  // A call takes a limited number of arguments.
  for (let at = 0; at < bytes.length; at += 8192)
    binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}

/** The text, if the bytes are UTF-8. It may contain characters that hide or reorder others. */
export function decodeUtf8(bytes: Uint8Array): string | undefined {
  try {
    return decoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/** The backslash, and what can't be seen or told apart: controls, bidi marks, and spaces other than " ". */
const ESCAPED = /\\|(?! )[\p{Cc}\p{Cf}\p{Z}]/gu;
const SHORT: Record<string, string> = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const LONG: Record<string, number> = { "\\": 0x5c, n: 0x0a, r: 0x0d, t: 0x09 };

const hexByte = (byte: number) => `\\x${byte.toString(16).padStart(2, "0")}`;

export interface EscapeOptions {
  /** Leaves line feeds and tabs as they are. */
  multiline?: boolean;
}

/** Makes a name or other text safe to show. */
export function escapeText(text: string, { multiline = false }: EscapeOptions = {}): string {
  return text.replace(ESCAPED, (character) => {
    if (multiline && (character === "\n" || character === "\t")) return character;
    const code = character.codePointAt(0) ?? 0;
    return SHORT[character] ?? (code < 0x80 ? hexByte(code) : `\\u{${code.toString(16)}}`);
  });
}

/** The length of the valid UTF-8 sequence at `at`, or 0 (RFC 3629, section 4). */
function sequenceLength(bytes: Uint8Array, at: number): number {
  const first = bytes[at] ?? 0;
  if (first < 0x80) return 1;
  const length = first < 0xc2 ? 0 : first < 0xe0 ? 2 : first < 0xf0 ? 3 : first < 0xf5 ? 4 : 0;
  for (let next = 1; next < length; next++) {
    const low = next > 1 ? 0x80 : first === 0xe0 ? 0xa0 : first === 0xf0 ? 0x90 : 0x80;
    const high = next > 1 ? 0xbf : first === 0xed ? 0x9f : first === 0xf4 ? 0x8f : 0xbf;
    const byte = bytes[at + next] ?? 0;
    if (byte < low || byte > high) return 0;
  }
  return length;
}

/** Readable text for any bytes, with `\xff`, `\n`, `\u{202e}` and `\\`. `unescapeBytes` gives the same bytes back. */
export function escapeBytes(bytes: Uint8Array, options: EscapeOptions = {}): string {
  let text = "";
  for (let at = 0; at < bytes.length;) {
    const start = at;
    for (let length; at < bytes.length && (length = sequenceLength(bytes, at)) > 0;) at += length;
    if (at > start) text += escapeText(decoder.decode(bytes.subarray(start, at)), options);
    if (at < bytes.length) text += hexByte(bytes[at++] ?? 0);
  }
  return text;
}

export const ESCAPE = /(\\(?:[\\nrt]|x[\da-fA-F]{2}|u\{(?:10|[\da-fA-F])?[\da-fA-F]{1,4}\}))/;

/** The bytes of what a user typed. A backslash that begins no escape stands for itself. */
export function unescapeBytes(text: string): Uint8Array {
  const parts = text.split(ESCAPE);
  const decode = (part: string, index: number) => {
    if (index % 2 === 0) return utf8(part);
    if (part[1] === "u") return utf8(String.fromCodePoint(parseInt(part.slice(3), 16)));
    return Uint8Array.of(LONG[part.charAt(1)] ?? parseInt(part.slice(2), 16));
  };
  return concat(parts.map(decode));
}

export function concat(parts: readonly Uint8Array[]): Uint8Array {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

/** The order of keys in the store. */
export function compareBytes(a: Uint8Array, b: Uint8Array): number {
  for (let at = 0; at < a.length && at < b.length; at++) {
    if (a[at] !== b[at]) return (a[at] ?? 0) - (b[at] ?? 0);
  }
  return a.length - b.length;
}

export function equalBytes(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && compareBytes(a, b) === 0;
}

export function startsWith(bytes: Uint8Array, prefix: Uint8Array): boolean {
  return equalBytes(bytes.subarray(0, prefix.length), prefix);
}

/** As a key, the first possible one; as the end of a range, "no end". */
export const ZERO = Uint8Array.of(0);

/** The first key after all that have the prefix; `ZERO` if there is none. */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  if (last < 0) return ZERO;
  return concat([prefix.subarray(0, last), Uint8Array.of((prefix[last] ?? 0) + 1)]);
}

/** The fields of a request for all keys with the prefix. */
export function prefixRange(prefix: Uint8Array): { key: Base64; range_end: Base64 } {
  return { key: toBase64(prefix.length > 0 ? prefix : ZERO), range_end: toBase64(prefixEnd(prefix)) };
}

export type RangeKind = "key" | "prefix" | "all" | "from" | "range";

/** What a pair of `key` and `range_end` means. */
export function rangeKind(key: Uint8Array, end: Uint8Array): RangeKind {
  if (end.length === 0) return "key";
  if (equalBytes(end, ZERO)) return key.length === 0 || equalBytes(key, ZERO) ? "all" : "from";
  return equalBytes(end, prefixEnd(key)) ? "prefix" : "range";
}
