// Bytes in hex, to read and to edit.
import { escapeText } from "../../lib/bytes";

export const LINE_BYTES = 16;
const PAIRS = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));
const LETTERS = PAIRS.map((_, byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "."));

function lines(bytes: Uint8Array, line: (pairs: string, letters: string, at: number) => string): string {
  const all: string[] = [];
  for (let at = 0; at < bytes.length; at += LINE_BYTES) {
    let [pairs, letters] = ["", ""];
    for (const byte of bytes.subarray(at, at + LINE_BYTES)) {
      pairs += `${pairs && " "}${PAIRS[byte]}`;
      letters += LETTERS[byte];
    }
    all.push(line(pairs, letters, at));
  }
  return all.join("\n");
}

/** With offsets and letters, as by `hexdump -C`. */
export function hexDump(bytes: Uint8Array, offset = 0): string {
  return lines(
    bytes,
    (pairs, letters, at) =>
      `${(offset + at).toString(16).padStart(6, "0")}  ${pairs.padEnd(LINE_BYTES * 3)} ${letters}`,
  );
}

export const printHex = (bytes: Uint8Array) => lines(bytes, (pairs) => pairs);

/** Throws a sentence for the user. */
export function parseHex(text: string): Uint8Array {
  const bad = /[^\s\da-f]/iu.exec(text);
  if (bad) {
    const line = text.slice(0, bad.index).split("\n").length;
    throw new Error(`Line ${line} has “${escapeText(bad[0])}”, which is not a hex digit.`);
  }
  const digits = text.replace(/\s+/g, "");
  if (digits.length % 2 === 1) throw new Error("The number of hex digits is odd. Each byte takes two.");
  return Uint8Array.from({ length: digits.length / 2 }, (_, at) =>
    parseInt(digits.slice(2 * at, 2 * at + 2), 16),
  );
}
