// A value as the text of an editor. A text area turns each CR into LF and holds only Unicode, so other values get a
// notation that gives the same bytes back.
import { decodeUtf8, ESCAPE, escapeBytes, unescapeBytes, utf8 } from "../../lib/bytes";
import { parseHex, printHex } from "../value/hex";

export const NOTATIONS = {
  text: "Text",
  crlf: "Text with CRLF",
  escaped: "Text with escapes",
  escapedCrlf: "Text with escapes and CRLF",
  hex: "Hex",
};
export type Notation = keyof typeof NOTATIONS;

export type Editable =
  | { notation: Notation; text: string }
  /** Too large for a text area. A file can replace it. */
  | { notation: "none"; bytes: Uint8Array };

const TEXT_BYTES_MAX = 2 << 20;
const BINARY_BYTES_MAX = 256 << 10;

/** A CR, which a text area would change, and the controls that mark binary data. It keeps all other characters. */
// eslint-disable-next-line no-control-regex
const NOT_TEXT = /[\0-\x08\r\x0e-\x1a\x1c-\x1f]/;

const [CR, LF] = [0x0d, 0x0a];

export function lineEndings(bytes: Uint8Array): "lf" | "crlf" | "mixed" | undefined {
  const has = (crlf: boolean) => bytes.some((byte, at) => byte === LF && (bytes[at - 1] === CR) === crlf);
  if (has(true)) return has(false) ? "mixed" : "crlf";
  return has(false) ? "lf" : undefined;
}

export const hasEscapes = (notation: string) => notation === "escaped" || notation === "escapedCrlf";

/** A stray backslash shows that the text was not written as escapes, so `\n` in it may be no line feed either. */
function unescapeStrictly(text: string): Uint8Array {
  const line = text
    .split("\n")
    .findIndex((line) => line.split(ESCAPE).some((part, at) => at % 2 === 0 && part.includes("\\")));
  if (line < 0) return unescapeBytes(text);
  throw new Error(`Line ${line + 1} has a backslash that begins no escape. Write each backslash as \\\\.`);
}

/** Undefined if the notation can't hold these bytes. */
export function inNotation(bytes: Uint8Array, notation: Notation): Editable | undefined {
  if (bytes.length > (notation === "text" || notation === "crlf" ? TEXT_BYTES_MAX : BINARY_BYTES_MAX))
    return undefined;
  if (notation === "hex") return { notation, text: printHex(bytes) };
  const crlf = notation === "crlf" || notation === "escapedCrlf";
  if (crlf && (lineEndings(bytes) ?? "crlf") !== "crlf") return undefined;
  const lines = crlf ? bytes.filter((byte, at) => byte !== CR || bytes[at + 1] !== LF) : bytes;
  if (hasEscapes(notation)) return { notation, text: escapeBytes(lines, { multiline: true }) };
  const text = decodeUtf8(lines);
  return text === undefined || NOT_TEXT.test(text) ? undefined : { notation, text };
}

export function editableOf(bytes: Uint8Array): Editable {
  return (
    inNotation(bytes, "text") ??
    inNotation(bytes, "crlf") ??
    inNotation(bytes, lineEndings(bytes) === "crlf" ? "escapedCrlf" : "escaped") ?? {
      notation: "none",
      bytes,
    }
  );
}

/** Throws a sentence for the user. */
export function valueOf(editable: Editable): Uint8Array {
  switch (editable.notation) {
    case "none":
      return editable.bytes;
    case "text":
      return utf8(editable.text);
    case "crlf":
      return utf8(editable.text.replaceAll("\n", "\r\n"));
    case "escaped":
      return unescapeStrictly(editable.text);
    case "escapedCrlf":
      return unescapeStrictly(editable.text.replaceAll("\n", "\r\n"));
    case "hex":
      return parseHex(editable.text);
  }
}

/** Changes the notation; between the two for plain text, the line endings. Throws a sentence for the user. */
export function convert(editable: Editable, notation: Notation): Editable {
  const plain = (name: string) => name === "text" || name === "crlf";
  if (editable.notation !== "none" && plain(editable.notation) && plain(notation))
    return { notation, text: editable.text };
  const converted = inNotation(valueOf(editable), notation);
  if (converted) return converted;
  throw new Error(
    plain(notation) || valueOf(editable).length <= BINARY_BYTES_MAX
      ? `The value has bytes or line endings that “${NOTATIONS[notation]}” would lose.`
      : `The value is too large to edit as “${NOTATIONS[notation]}”.`,
  );
}
