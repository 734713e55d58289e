// A value as the text of an editor. A text area turns each CR into LF and holds only Unicode, so other values get a
// notation that gives the same bytes back.
import { decodeUtf8, escapeBytes, unescapeBytes, utf8 } from "../../lib/bytes";
import { parseHex, printHex } from "../value/hex";
import { HIDDEN } from "../value/hidden";

export const NOTATIONS = { text: "Text", crlf: "Text with CRLF", escaped: "Text with escapes", hex: "Hex" };
export type Notation = keyof typeof NOTATIONS;

export type Editable =
  | { notation: Notation; text: string }
  /** Too large for a text area. A file can replace it. */
  | { notation: "none"; bytes: Uint8Array };

const TEXT_BYTES_MAX = 2 << 20;
const BINARY_BYTES_MAX = 256 << 10;

/** Undefined if the notation can't hold these bytes. */
export function inNotation(bytes: Uint8Array, notation: Notation): Editable | undefined {
  if (bytes.length > (notation === "text" || notation === "crlf" ? TEXT_BYTES_MAX : BINARY_BYTES_MAX))
    return undefined;
  if (notation === "hex") return { notation, text: printHex(bytes) };
  if (notation === "escaped") return { notation, text: escapeBytes(bytes, { multiline: true }) };
  const stored = decodeUtf8(bytes);
  if (stored === undefined || (notation === "crlf" && /(?<!\r)\n/.test(stored))) return undefined;
  const text = notation === "crlf" ? stored.replaceAll("\r\n", "\n") : stored;
  return HIDDEN.test(text) ? undefined : { notation, text };
}

export function editableOf(bytes: Uint8Array): Editable {
  return (
    inNotation(bytes, "text") ??
    inNotation(bytes, "crlf") ??
    inNotation(bytes, "escaped") ?? { notation: "none", bytes }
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
      return unescapeBytes(editable.text);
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
    plain(notation)
      ? `The value has bytes or line endings that “${NOTATIONS[notation]}” would lose.`
      : `The value is too large to edit as “${NOTATIONS[notation]}”.`,
  );
}
