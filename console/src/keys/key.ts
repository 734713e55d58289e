// Keys as strings with one character for each byte. These compare in the store's order, and can index a map.
import { escapeBytes, fromBase64, toBase64, unescapeBytes } from "../lib/bytes";

export type Key = string;

export const keyOf = (bytes: Uint8Array): Key => atob(toBase64(bytes));

export const bytesOf = (key: Key): Uint8Array => fromBase64(btoa(key));

/** The key as it is shown, typed, and written into an address. */
export const keyText = (key: Key): string => escapeBytes(bytesOf(key));

export const parseKey = (text: string): Key => keyOf(unescapeBytes(text));

/** The key up to and with its last "/". */
export const folderOf = (key: Key): Key => key.slice(0, key.lastIndexOf("/") + 1);
